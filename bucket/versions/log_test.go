package versions

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/testseed"
)

// document is the content of the test log. Each version adds one item.
type document struct {
	Number uint64
	ID     string
	Items  []string
}

func (d document) encode() []byte {
	payload, _ := json.Marshal(d)
	return fmt.Appendf(nil, "%08x %s", crc32.ChecksumIEEE(payload), payload)
}

func newLog(bkt bucket.Bucket) Log[document] {
	return Log[document]{
		Bucket: bkt, Prefix: "log/", MaxBytes: 1 << 20, Keep: 3,
		Decode: func(_ context.Context, number uint64, data []byte) (d document, _ error) {
			_, payload, _ := strings.Cut(string(data), " ")
			if json.Unmarshal([]byte(payload), &d) != nil || !slices.Equal(d.encode(), data) || d.Number != number {
				return document{}, errkind.New(errkind.Corrupt, "invalid document")
			}
			return d, nil
		},
	}
}

// adding returns the write that adds an item to base.
func adding(base document, item string) Write[document] {
	next := document{base.Number + 1, rand.Text(), append(slices.Clone(base.Items), item)}
	return Write[document]{
		Number: next.Number, Data: next.encode(),
		Is: func(stored document) bool { return stored.ID == next.ID },
		Compare: func(newest document) (Relation, error) {
			if slices.Contains(newest.Items, item) {
				return Includes, nil
			}
			return Lacks, nil
		},
	}
}

// add is the loop of a writer. It is not idempotent, so a needless retry stores the item twice.
func add(ctx context.Context, l Log[document], item string) error {
	for {
		base, _, err := l.Latest(ctx, nil)
		if err != nil {
			return err
		}
		r, err := l.Append(ctx, adding(base, item))
		if err == nil {
			_ = l.Prune(ctx, r.Versions)
		}
		if !errors.Is(err, ErrRetry) {
			return err
		}
	}
}

// addEvery adds count items, and sleeps before each.
func addEvery(t *testing.T, bkt bucket.Bucket, count int, pause time.Duration) {
	t.Helper()
	for range count {
		time.Sleep(pause)
		require.NoError(t, add(t.Context(), newLog(bkt), rand.Text()))
	}
}

func latest(t *testing.T, bkt bucket.Bucket) document {
	t.Helper()
	d, _, err := newLog(bkt).Latest(t.Context(), nil)
	require.NoError(t, err)
	return d
}

func numbers(t *testing.T, bkt bucket.Bucket) (found []uint64) {
	t.Helper()
	list, err := List(t.Context(), bkt, "log/")
	require.NoError(t, err)
	for _, v := range list {
		found = append(found, v.Number)
	}
	return found
}

// before returns a bucket that calls fn before the first request with the given method.
func before(t *testing.T, inner bucket.Bucket, method string, fn func()) bucket.Bucket {
	var once sync.Once
	return faultbucket.New(t, inner, func(op faultbucket.Op) faultbucket.Fault {
		if op.Method != method {
			return faultbucket.None
		}
		once.Do(fn)
		return faultbucket.Custom
	})
}

func TestRequestsWithoutFaults(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
	require.Zero(t, latest(t, bkt))
	require.NoError(t, add(t.Context(), newLog(bkt), "a"))
	unchecked := adding(latest(t, bkt), "b")
	unchecked.Compare = nil
	_, err := newLog(bkt).Append(t.Context(), unchecked)
	require.NoError(t, err)

	var methods []string
	for _, op := range bkt.Ops() {
		methods = append(methods, op.Method)
	}
	require.Equal(t, []string{"List", "List", "PutIfAbsent", "List", "List", "Get", "PutIfAbsent"}, methods)
}

// putBucket replaces the conditional put of a bucket.
type putBucket struct {
	bucket.Bucket
	stores bool
	err    error
}

func (b putBucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	if b.stores {
		return errors.Join(b.Bucket.PutIfAbsent(ctx, key, data), b.err)
	}
	return b.err
}

func TestAppendResolvesFailedPut(t *testing.T) {
	timeout := errors.New("timeout")
	for name, c := range map[string]struct {
		putErr           error
		stores, taken    bool
		withID, withNoID Outcome
	}{
		"lost request":           {timeout, false, false, Failed, Failed},
		"lost response":          {timeout, true, false, Recovered, Failed},
		"lost conflict":          {timeout, false, true, Conflict, Failed},
		"repeated request":       {bucket.ErrExists, true, false, Recovered, Conflict},
		"number taken":           {bucket.ErrExists, false, true, Conflict, Conflict},
		"number taken and freed": {bucket.ErrExists, false, false, Conflict, Conflict},
		"concurrent request":     {bucket.ErrConflict, false, false, Conflict, Conflict},
	} {
		for hasID, want := range map[bool]Outcome{true: c.withID, false: c.withNoID} {
			t.Run(fmt.Sprint(name, "/", hasID), func(t *testing.T) {
				bkt, w := bucket.NewInMemory(), adding(document{}, "a")
				if c.taken { // The other writer has the same contents.
					require.NoError(t, add(t.Context(), newLog(bkt), "a"))
				}
				if !hasID {
					w.Is = nil
				}

				r, err := newLog(putBucket{bkt, c.stores, c.putErr}).Append(t.Context(), w)
				require.Equal(t, want, r.Outcome)
				require.Equal(t, want == Conflict, errors.Is(err, ErrRetry))
				require.Equal(t, c.taken && hasID, r.Other.Number == 1)
				if want == Recovered {
					require.NoError(t, err)
				} else {
					require.Equal(t, errkind.Unavailable, errkind.Of(err))
				}
			})
		}
	}
}

func TestAppendDoesNotRetryIfPutCannotBeResolved(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), faultbucket.On("Get", faultbucket.Before))
	r, err := newLog(putBucket{bkt, true, bucket.ErrExists}).Append(t.Context(), adding(document{}, "a"))
	require.ErrorIs(t, err, faultbucket.ErrInjected)
	require.NotErrorIs(t, err, ErrRetry)
	require.Equal(t, Failed, r.Outcome)
}

func TestAppendComparesWithNewestVersion(t *testing.T) {
	errCompare := errors.New("no")
	for name, c := range map[string]struct {
		relation Relation
		err      error
		want     Outcome
		left     []uint64
	}{
		"includes":  {Includes, nil, Success, []uint64{1, 2, 3, 4, 5}},
		"undone":    {Lacks, nil, Conflict, []uint64{1, 2, 3, 4, 5}},
		"unrelated": {Unrelated, nil, Outdated, []uint64{2, 3, 4, 5}},
		"error":     {Includes, errCompare, Failed, []uint64{1, 2, 3, 4, 5}},
	} {
		t.Run(name, func(t *testing.T) {
			bkt, w := bucket.NewInMemory(), adding(document{}, "a")
			w.Compare = func(newest document) (Relation, error) {
				require.EqualValues(t, 5, newest.Number)
				return c.relation, c.err
			}
			r, err := newLog(before(t, bkt, "List", func() { addEvery(t, bkt, 4, 0) })).Append(t.Context(), w)
			require.Equal(t, c.want, r.Outcome)
			require.Equal(t, c.want == Success, err == nil)
			require.Equal(t, c.want == Success, r.Other.Number == 5)
			require.Equal(t, c.want == Conflict || c.want == Outdated, errors.Is(err, ErrRetry))
			require.Equal(t, c.left, numbers(t, bkt))
		})
	}
}

// The writer pauses until its number has been used and pruned, so its put succeeds.
func TestLateWriterIsNotAcknowledged(t *testing.T) {
	for name, c := range map[string]struct {
		plan faultbucket.Plan
		want Outcome
		left []uint64
	}{
		"no fault":        {nil, Outdated, []uint64{6, 7, 8}},
		"lost response":   {faultbucket.On("PutIfAbsent", faultbucket.After), Outdated, []uint64{6, 7, 8}},
		"failed deletion": {faultbucket.On("Delete", faultbucket.Before), Outdated, []uint64{2, 6, 7, 8}},
		"failed listing":  {faultbucket.On("List", faultbucket.Before), Failed, []uint64{2, 6, 7, 8}},
		"failed read":     {faultbucket.On("Get", faultbucket.Before), Failed, []uint64{2, 6, 7, 8}},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				bkt := bucket.NewInMemory()
				addEvery(t, bkt, 1, 0)
				w := adding(latest(t, bkt), "late")
				addEvery(t, bkt, 7, ReplaceableAfter)

				r, err := newLog(faultbucket.New(t, bkt, c.plan)).Append(t.Context(), w)
				require.Equal(t, errkind.Unavailable, errkind.Of(err))
				require.Equal(t, c.want, r.Outcome)
				require.Equal(t, c.want == Outdated, errors.Is(err, ErrRetry))
				require.Equal(t, c.left, numbers(t, bkt))
			})
		})
	}
}

// The successor has an earlier time than the write, but too few versions exist for a pruned number.
func TestClockOfStoreDoesNotCauseDeletion(t *testing.T) {
	now := time.Now()
	bkt, w := bucket.NewInMemoryWithClock(func() time.Time { return now }), adding(document{}, "a")
	w.Compare = func(document) (Relation, error) { return Lacks, nil }
	r, _ := newLog(before(t, bkt, "List", func() {
		now = now.Add(-time.Minute)
		addEvery(t, bkt, 2, 0)
	})).Append(t.Context(), w)
	require.Equal(t, Conflict, r.Outcome)
	require.Equal(t, []uint64{1, 2, 3}, numbers(t, bkt))
}

func TestLatestListsAgainIfNewestVersionDisappears(t *testing.T) {
	bkt := bucket.NewInMemory()
	addEvery(t, bkt, 1, 0)
	require.EqualValues(t, 2, latest(t, before(t, bkt, "Get", func() {
		addEvery(t, bkt, 1, 0)
		require.NoError(t, bkt.Delete(t.Context(), Key("log/", 1)))
	})).Number)

	_, _, err := newLog(faultbucket.New(t, bkt, faultbucket.On("Get", faultbucket.Missing))).Latest(t.Context(), nil)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.NotErrorIs(t, err, ErrAbsent)
}

func TestCorruptNewestVersionIsAnError(t *testing.T) {
	bkt := bucket.NewInMemory()
	addEvery(t, bkt, 1, 0)
	buckettest.Put(t, bkt, Key("log/", 2), "broken")
	_, _, err := newLog(bkt).Latest(t.Context(), nil)
	require.Equal(t, errkind.Corrupt, errkind.Of(err))
	require.ErrorContains(t, err, Key("log/", 2))

	_, err = newLog(faultbucket.New(t, bkt, faultbucket.On("Stat", faultbucket.Missing))).Read(t.Context(), 2)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.NotErrorIs(t, err, ErrAbsent, "a reader would keep using version 1")
}

func TestFaultyTransferIsNotCorruption(t *testing.T) {
	bkt := bucket.NewInMemory()
	addEvery(t, bkt, 1, 0)
	for _, fault := range []faultbucket.Fault{faultbucket.Flip, faultbucket.Truncate} {
		_, err := newLog(faultbucket.New(t, bkt, faultbucket.At(0, fault))).Read(t.Context(), 1)
		require.NoError(t, err, "%s once", fault)
		_, err = newLog(faultbucket.New(t, bkt, faultbucket.On("Get", fault))).Read(t.Context(), 1)
		require.Equal(t, errkind.Unavailable, errkind.Of(err), "%s always", fault)
	}
}

func TestLost(t *testing.T) {
	bkt := bucket.NewInMemory()
	addEvery(t, bkt, 2, 0)
	known := latest(t, bkt)
	require.NoError(t, bkt.Delete(t.Context(), Key("log/", 1)))
	for name, c := range map[string]struct {
		number, newest uint64
		id             string
		lost           bool
	}{
		"intact":                {2, 2, known.ID, false},
		"outdated listing":      {2, 0, known.ID, false},
		"pruned":                {1, 2, "old", false},
		"number reused":         {2, 9, "old", true},
		"history is shorter":    {3, 2, "old", true},
		"deleted after listing": {3, 3, "old", true},
	} {
		lost, err := newLog(bkt).Lost(t.Context(), c.number, c.newest, func(d document) bool { return d.ID == c.id })
		require.NoError(t, err, name)
		require.Equal(t, c.lost, lost, name)
	}

	down := faultbucket.New(t, bkt, faultbucket.On("Get", faultbucket.Before))
	lost, err := newLog(down).Lost(t.Context(), 2, 2, func(document) bool { return false })
	require.Error(t, err)
	require.False(t, lost)
}

func TestPrune(t *testing.T) {
	everyFourth := func(number, older uint64) bool { return older%4 == 0 && number-older < 4 }
	for name, c := range map[string]struct {
		step  time.Duration
		keep  int
		needs func(number, older uint64) bool
		left  []uint64
	}{
		"recently replaced": {time.Hour / 2, 1, nil, []uint64{6, 7, 8, 9, 10}},
		"newest":            {ReplaceableAfter, 4, nil, []uint64{7, 8, 9, 10}},
		"needed":            {ReplaceableAfter, 4, everyFourth, []uint64{4, 7, 8, 9, 10}},
		"no longer needed":  {ReplaceableAfter, 3, everyFourth, []uint64{8, 9, 10}},
		"never":             {ReplaceableAfter, 0, nil, []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10}},
	} {
		now := time.Now()
		l := newLog(bucket.NewInMemoryWithClock(func() time.Time { return now }))
		l.Keep, l.Needs = c.keep, c.needs
		for i := range 10 {
			now = now.Add(c.step)
			require.NoError(t, add(t.Context(), l, fmt.Sprint(i)))
		}
		require.Equal(t, c.left, numbers(t, l.Bucket), name)
	}
}

// An acknowledged item must be stored once, and any other item at most once.
func TestManyWritersOnFaultyBucket(t *testing.T) {
	seed := testseed.New(t)
	for round := range 4 {
		faketime.Test(t, func(t *testing.T) {
			inner := bucket.NewInMemory()
			faults := faultbucket.Seeded(seed+uint64(round), 0.2, faultbucket.Before, faultbucket.After,
				faultbucket.Truncate, faultbucket.BreakOff, faultbucket.Flip)
			bkt := faultbucket.New(t, inner, func(op faultbucket.Op) faultbucket.Fault {
				time.Sleep(time.Minute) // The writers overlap.
				if op.Method == "PutIfAbsent" && op.N%11 == 0 {
					time.Sleep(3 * ReplaceableAfter) // Other writers prune in the meantime.
				}
				return faults(op)
			})

			var acked sync.Map
			var writers sync.WaitGroup
			for w := range 6 {
				writers.Go(func() {
					for i := range 30 {
						item := fmt.Sprint(w, "-", i)
						if err := add(t.Context(), newLog(bkt), item); err == nil {
							acked.Store(item, true)
						} else if errkind.Of(err) != errkind.Unavailable {
							t.Error(err)
						}
					}
				})
			}
			writers.Wait()

			items := slices.Sorted(slices.Values(latest(t, inner).Items))
			require.NotEmpty(t, items)
			require.Equal(t, slices.Compact(slices.Clone(items)), items)
			for item := range acked.Range {
				require.Contains(t, items, item)
			}
		})
	}
}
