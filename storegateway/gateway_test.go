package storegateway

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/protocol/seriesrpc"
	"github.com/duramendb/duramen/test/poll"
)

// The client must return the same data as the source for any blocks, number of members and reading
// order.
func TestClientMatchesSource(t *testing.T) {
	r := seeded(t)
	for i := range 8 {
		blocks := blockList(1 + r.IntN(20))
		source := &memorySource{blocks: randomBlocks(r, len(blocks), r.IntN(120), 6)}
		var members []*testMember
		for m := range 1 + r.IntN(3) {
			members = append(members, startMember(t, fmt.Sprintf("m%d", m), source))
		}
		matcher := labels.MustNewMatcher(labels.MatchNotEqual, "__name__", "m1")
		if i%2 == 0 {
			matcher = labels.MustNewMatcher(labels.MatchEqual, "x", "\xff")
		}
		session := startClient(t, members...).Session("t", blocks, 0, 1<<40)
		sets, err := session.Select(t.Context(), nil, matcher)
		require.NoError(t, err)
		require.Len(t, sets, len(blocks))
		var got content
		switch i % 4 {
		case 0:
			got, err = readMerged(sets, true)
		case 1:
			got, err = readMerged(sets, false)
		case 2:
			got, err = readOneByOne(sets)
		default:
			got, err = readShuffled(r, sets)
		}
		require.NoError(t, err)
		requireSameContent(t, readLocally(t, source, blocks, matcher), got)
		require.NoError(t, session.Close())
		for _, m := range members {
			m.stop()
		}
		_, _, _, open := source.counts()
		require.Zero(t, open, "all sessions must be closed")
	}
}

func TestSessionWithoutBlocks(t *testing.T) {
	c := startClient(t)
	session := c.Session("t", nil, 0, 1)
	sets, err := session.Select(t.Context(), nil, nameMatcher())
	require.NoError(t, err)
	require.Empty(t, sets)
	names, err := session.LabelNames(t.Context(), nil)
	require.NoError(t, err)
	require.Empty(t, names)
	require.NoError(t, session.Close())
}

// Reading in the order of the PromQL engine or of remote read must transfer each chunk exactly
// once.
func TestMergeOrderReadsWithoutSeeking(t *testing.T) {
	for _, later := range []bool{true, false} {
		source := &memorySource{blocks: evenBlocks(10, 150, 5, 400)}
		for n, b := range blockList(10) { // Give each block different series.
			source.blocks[b.ULID] = source.blocks[b.ULID][n*n:]
		}
		c := startClient(t, startMember(t, "a", source))
		session := c.Session("t", blockList(10), 0, 1<<40)
		sets, err := session.Select(t.Context(), nil, nameMatcher())
		require.NoError(t, err)
		got, err := readMerged(sets, later)
		require.NoError(t, err)
		requireSameContent(t, readLocally(t, source, blockList(10), nameMatcher()), got)
		require.NoError(t, session.Close())
		require.Zero(t, c.counterValue(t, "seeks_total", ""))
		var want int
		for _, block := range got {
			for _, s := range block {
				want += len(s.chunks)
			}
		}
		_, chunks, _, _ := source.counts()
		require.Equal(t, want, chunks, "each chunk is read once")
	}
}

// A small Select must not need a round trip for its chunks, unless the caller lists only series.
func TestSmallSelectReadsAhead(t *testing.T) {
	for fn, want := range map[string]int{"rate": 2 * 3 * 4, "series": 0} {
		source := &memorySource{blocks: evenBlocks(2, 3, 4, 10)}
		member := startMember(t, "a", source)
		member.server.rpc.YieldTimeout = time.Millisecond
		session := startClient(t, member).Session("t", blockList(2), 0, 1<<40)
		_, err := session.Select(t.Context(), &storage.SelectHints{End: 1 << 40, Func: fn}, nameMatcher())
		require.NoError(t, err)
		poll.Until(t, func() bool {
			_, chunks, _, _ := source.counts()
			source.mu.Lock()
			defer source.mu.Unlock()
			return source.yields > 0 && chunks == want
		}, 20*time.Second, time.Millisecond, "the server must send its chunks and wait for a command")
		require.NoError(t, session.Close())
	}
}

func TestSelectWithManyChunksDoesNotReadAhead(t *testing.T) {
	source := &memorySource{blocks: evenBlocks(1, 2, 200, 1<<10)}
	member := startMember(t, "a", source)
	member.server.rpc.YieldTimeout = time.Millisecond
	session := startClient(t, member).Session("t", blockList(1), 0, 1<<40)
	defer session.Close()
	sets, err := session.Select(t.Context(), nil, nameMatcher())
	require.NoError(t, err)
	poll.Until(t, func() bool {
		source.mu.Lock()
		defer source.mu.Unlock()
		return source.yields > 0
	}, 20*time.Second, time.Millisecond, "the server must wait for the client")
	_, chunks, _, _ := source.counts()
	require.Zero(t, chunks)

	got, err := readMerged(sets, true)
	require.NoError(t, err)
	requireSameContent(t, readLocally(t, source, blockList(1), nameMatcher()), got)
}

// wireBytes exceeds the gRPC flow control window of an unread stream plus one frame.
const wireBytes = 1 << 20

// An unread Select must transfer at most one flow control window of labels, and no chunks.
func TestUnreadSelectIsBoundedByFlowControl(t *testing.T) {
	const all = 80_000
	source := &memorySource{blocks: evenBlocks(1, all, 1, 10)} // Each label set takes about 13 bytes on the wire.
	member := startMember(t, "a", source)
	member.server.rpc.YieldTimeout = 100 * time.Millisecond
	c := startClient(t, member)
	session := c.Session("t", blockList(1), 0, 1<<40)
	sets, err := session.Select(t.Context(), nil, nameMatcher())
	require.NoError(t, err)
	poll.Until(t, func() bool {
		source.mu.Lock()
		defer source.mu.Unlock()
		return source.yields > 0
	}, 20*time.Second, time.Millisecond, "the server must release its memory")
	for range 100 { // Further series arrive as they are read.
		require.True(t, sets[0].Next())
	}
	series, chunks, _, _ := source.counts()
	require.Less(t, series, all)
	require.Zero(t, chunks)
	require.NoError(t, session.Close())
}

// With a slow client, the server must read no further ahead than flow control allows, and must
// release prefetched memory.
func TestSlowReaderIsBoundedByFlowControl(t *testing.T) {
	const size = 16 << 10
	source := &memorySource{blocks: evenBlocks(3, 100, 4, size)} // 19 MiB
	member := startMember(t, "a", source)
	member.server.rpc.YieldTimeout = 100 * time.Millisecond
	c := startClient(t, member)
	session := c.Session("t", blockList(3), 0, 1<<40)
	sets, err := session.Select(t.Context(), nil, nameMatcher())
	require.NoError(t, err)
	for range 20 {
		for _, set := range sets {
			require.True(t, set.Next())
			s, err := readChunks(set.At())
			require.NoError(t, err)
			require.Len(t, s.chunks, 4)
		}
	}
	poll.Until(t, func() bool {
		source.mu.Lock()
		defer source.mu.Unlock()
		return source.yields > 0
	}, 20*time.Second, time.Millisecond, "the blocked server must yield")
	_, _, bytes, _ := source.counts()
	require.LessOrEqual(t, bytes, 20*3*4*size+wireBytes)
	got, err := readOneByOne(sets) // The remaining series must be complete.
	require.NoError(t, err)
	for b := range got {
		require.Len(t, got[b], 80)
	}
	require.NoError(t, session.Close())
}

// A client that skips the chunks of most series must still receive the chunks that it reads.
func TestSkippedSeriesDoNotBlockStream(t *testing.T) {
	const size = 20 << 10
	source := &memorySource{blocks: evenBlocks(2, 400, 1, size)}
	c := startClient(t, startMember(t, "a", source))
	session := c.Session("t", blockList(2), 0, 1<<40)
	sets, err := session.Select(t.Context(), nil, nameMatcher())
	require.NoError(t, err)
	for i := range 400 {
		for _, set := range sets {
			require.True(t, set.Next())
			if i%3 == 2 {
				s, err := readChunks(set.At())
				require.NoError(t, err)
				require.Len(t, s.chunks, 1)
			}
		}
	}
	require.NoError(t, session.Close())
}

func TestErrorsKeepTheirKindAcrossTheNetwork(t *testing.T) {
	blocks := blockList(3)
	for name, want := range map[string]error{
		"gone": errkind.New(errkind.Unavailable, "block x: %w", reader.ErrGone),
		"over": errkind.New(errkind.Unprocessable, "limit max_global_series_per_user is 5, the query needs 7"),
		"late": &errkind.Error{
			Kind: errkind.Limited, RetryAfter: 3 * time.Second, Err: errors.New("no memory in time"),
		},
		"bad":  errkind.New(errkind.Corrupt, "block y is corrupt"),
		"ours": errInternal,
	} {
		for _, at := range []string{"select", "series", "chunk", "labels"} {
			t.Run(name+" at "+at, func(t *testing.T) {
				attempts := atomic.Int32{}
				source := &memorySource{
					blocks: evenBlocks(3, 3, 3, 10), before: func(_ context.Context, step string) error {
						if step != at {
							return nil
						}
						attempts.Add(1)
						return want
					},
				}
				c := startClient(t, startMember(t, "a", source), startMember(t, "b", source))
				session := c.Session("t", blocks, 0, 1<<40)
				defer session.Close()
				var err error
				if at == "labels" {
					_, err = session.LabelValues(t.Context(), "i", nil)
				} else {
					var sets []storage.ChunkSeriesSet
					if sets, err = session.Select(t.Context(), nil, nameMatcher()); err == nil {
						_, err = readMerged(sets, true)
					}
				}
				requireKind(t, err, errkind.Of(want))
				require.ErrorContains(t, err, want.Error())
				require.Regexp(t, `store-gateway [ab] \(127\.0\.0\.1:\d+\)(:| did not find the object in its bucket:) `,
					err.Error())
				require.Equal(t, errors.Is(want, reader.ErrGone), strings.Contains(err.Error(), "in its bucket"))
				require.Equal(t, errors.Is(want, reader.ErrGone), errors.Is(err, reader.ErrGone))
				require.Equal(t, errkind.RetryAfter(want), errkind.RetryAfter(err))
				require.LessOrEqual(t, attempts.Load(), int32(2),
					"a non-retryable error must not be retried on another member")
			})
		}
	}
}

// Series and label queries must fail over to the other members if one member is down.
func TestFailoverOnUnreachableMember(t *testing.T) {
	blocks := blockList(12)
	source := &memorySource{blocks: evenBlocks(12, 5, 2, 10)}
	a, b := startMember(t, "a", source), startMember(t, "b", source)
	c := startClient(t, a, b)
	queryAll := func() error {
		session := c.Session("t", blocks, 0, 1<<40)
		defer session.Close()
		sets, err := session.Select(t.Context(), nil, nameMatcher())
		if err != nil {
			return err
		}
		got, err := readMerged(sets, true)
		if err != nil {
			return err
		}
		requireSameContent(t, readLocally(t, source, blocks, nameMatcher()), got)
		values, err := session.LabelValues(t.Context(), "i", nil)
		if err != nil {
			return err
		}
		require.Len(t, values, 5)
		return nil
	}
	require.NoError(t, queryAll())
	a.stop()
	require.NoError(t, queryAll())
	require.NotZero(t, c.counterValue(t, "calls_total", "unreachable"))
	b.stop()
	err := queryAll()
	requireKind(t, err, errkind.Unavailable)
	require.ErrorContains(t, err, a.Member.String())
	require.ErrorContains(t, err, b.Member.String())
	require.ErrorContains(t, err, "of tenant t: all store-gateways failed")
	require.NotErrorIs(t, err, reader.ErrGone)
	a.listen(t, a.Address)
	poll.Until(t, func() bool { return queryAll() == nil }, 20*time.Second, time.Millisecond,
		"the restarted member must be used again")
}

// If a member cannot reach the bucket, each other member is tried at most once.
func TestFailoverOnBucketError(t *testing.T) {
	var attempts atomic.Int32
	bad := &memorySource{blocks: evenBlocks(6, 3, 1, 10), before: func(context.Context, string) error {
		attempts.Add(1)
		return errBucketUnavailable
	}}
	good := &memorySource{blocks: bad.blocks}
	c := startClient(t, startMember(t, "a", bad), startMember(t, "b", good), startMember(t, "c", bad))
	session := c.Session("t", blockList(6), 0, 1<<40)
	defer session.Close()
	sets, err := session.Select(t.Context(), nil, nameMatcher())
	require.NoError(t, err)
	got, err := readMerged(sets, true)
	require.NoError(t, err)
	requireSameContent(t, readLocally(t, good, blockList(6), nameMatcher()), got)

	c = startClient(t, startMember(t, "a", bad), startMember(t, "c", bad))
	alone := c.Session("t", blockList(1), 0, 1<<40)
	defer alone.Close()
	attempts.Store(0)
	_, err = alone.Select(t.Context(), nil, nameMatcher())
	requireKind(t, err, errkind.Unavailable)
	require.ErrorContains(t, err, "bucket is unavailable")
	require.EqualValues(t, 2, attempts.Load(), "each member must be tried once")
}

func TestNoMembersReturnsUnavailable(t *testing.T) {
	session := startClient(t).Session("t", blockList(1), 0, 1)
	defer session.Close()
	_, err := session.Select(t.Context(), nil, nameMatcher())
	requireKind(t, err, errkind.Unavailable)
	require.ErrorContains(t, err, "no store-gateway is known")
	_, err = session.LabelNames(t.Context(), nil)
	requireKind(t, err, errkind.Unavailable)
}

// If a member stops at any point of its response, the result must be unchanged. If there is no
// other member, the query may fail instead.
func TestFailoverDuringResponse(t *testing.T) {
	r := seeded(t)
	for i := range 10 {
		blocks := blockList(1 + r.IntN(8))
		data := randomBlocks(r, len(blocks), 100, 6)
		healthy := &memorySource{blocks: data}
		var dying *testMember
		var left atomic.Int64
		left.Store(int64(r.IntN(600)))
		source := &memorySource{blocks: data, before: func(context.Context, string) error {
			if left.Add(-1) == 0 {
				go dying.grpc.Stop() // Stop waits for this call, so it must run in a goroutine.
			}
			return nil
		}}
		dying = startMember(t, "a", source)
		members := []*testMember{dying}
		alone := i%5 == 4
		if !alone {
			members = append(members, startMember(t, "b", healthy))
		}
		session := startClient(t, members...).Session("t", blocks, 0, 1<<40)
		sets, err := session.Select(t.Context(), nil, nameMatcher())
		var got content
		if err == nil {
			switch i % 3 {
			case 0:
				got, err = readMerged(sets, true)
			case 1:
				got, err = readMerged(sets, false)
			default:
				got, err = readShuffled(rand.New(rand.NewPCG(1, uint64(i))), sets)
			}
		}
		switch {
		case !alone:
			require.NoError(t, err)
			requireSameContent(t, readLocally(t, healthy, blocks, nameMatcher()), got)
		case err != nil:
			requireKind(t, err, errkind.Unavailable)
			require.ErrorContains(t, err, dying.Address)
		default:
			requireSameContent(t, readLocally(t, healthy, blocks, nameMatcher()), got)
		}
		require.NoError(t, session.Close())
	}
}

const manySeries = 16_384

// If the replacement member returns different series, the query must fail, even though a third
// member is available.
func TestDifferentSeriesAfterFailoverFailQuery(t *testing.T) {
	blocks := blockList(1)
	id := blocks[0].ULID
	data, other := evenBlocks(1, manySeries, 1, 10), evenBlocks(1, manySeries, 1, 10)
	other[id] = other[id][1:]
	failOnChunk := func(_ context.Context, step string) error {
		if step == "chunk" {
			return errBucketUnavailable
		}
		return nil
	}
	third := &memorySource{blocks: data}
	sources := []*memorySource{{blocks: data, before: failOnChunk}, {blocks: other}, third}
	session := startClient(t, startInOrder(t, id, sources...)...).Session("t", blocks, 0, 1<<40)
	defer session.Close()
	sets, err := session.Select(t.Context(), nil, nameMatcher())
	require.NoError(t, err)
	_, err = readMerged(sets, true)
	requireKind(t, err, errkind.Corrupt)
	require.ErrorContains(t, err, "two servers returned different series")
	series, _, _, _ := third.counts()
	require.Zero(t, series, "the third member must not be queried")
}

// A member that returns different series and fails before the mismatch is detected must not affect
// the result.
func TestInconsistentMemberThatFailsIsIgnored(t *testing.T) {
	blocks := blockList(1)
	id := blocks[0].ULID
	data, other := evenBlocks(1, manySeries, 1, 10), evenBlocks(1, manySeries, 1, 10)
	other[id] = other[id][1:]
	third := &memorySource{blocks: data}
	var listed atomic.Int32
	session := startClient(t,
		startInOrder(t, id, &memorySource{blocks: data, before: func(_ context.Context, step string) error {
			if step == "chunk" {
				return errBucketUnavailable
			}
			return nil
		}}, &memorySource{blocks: other, before: func(_ context.Context, step string) error {
			if step == "series" && listed.Add(1) > manySeries*3/4 {
				return errBucketUnavailable
			}
			return nil
		}}, third)...).Session("t", blocks, 0, 1<<40)
	defer session.Close()
	sets, err := session.Select(t.Context(), nil, nameMatcher())
	require.NoError(t, err)
	got, err := readMerged(sets, true)
	require.NoError(t, err)
	requireSameContent(t, readLocally(t, third, blocks, nameMatcher()), got)
}

func TestLabels(t *testing.T) {
	r := seeded(t)
	for range 10 {
		blocks := blockList(1 + r.IntN(9))
		source := &memorySource{blocks: randomBlocks(r, len(blocks), 300, 1)}
		session := startClient(t, startMember(t, "a", source),
			startMember(t, "b", source)).Session("t", blocks, 0, 1<<40)
		plain := source.Session("t", blocks, 0, 1<<40)
		for _, limit := range []int{0, 1, 7, 1000} {
			hints := &storage.LabelHints{Limit: limit}
			matcher := labels.MustNewMatcher(labels.MatchEqual, "__name__", "m2")
			want, err := plain.LabelValues(t.Context(), "i", hints, matcher)
			require.NoError(t, err)
			got, err := session.LabelValues(t.Context(), "i", hints, matcher)
			require.NoError(t, err)
			require.Equal(t, fmt.Sprint(want), fmt.Sprint(got))
			want, err = plain.LabelNames(t.Context(), hints)
			require.NoError(t, err)
			got, err = session.LabelNames(t.Context(), hints)
			require.NoError(t, err)
			require.Equal(t, fmt.Sprint(want), fmt.Sprint(got))
		}
		require.NoError(t, session.Close())
		require.NoError(t, plain.Close())
	}
}

// Cancellation, a deadline and closing the session must all stop the work on the server.
func TestCancellationReachesServer(t *testing.T) {
	for _, at := range []string{"select", "series", "chunk", "labels"} {
		for _, how := range []string{"cancel", "deadline", "close"} {
			if how == "close" && at != "chunk" {
				continue // The call has not returned yet, and a session is not safe for concurrent use.
			}
			t.Run(at+" "+how, func(t *testing.T) {
				reached := make(chan struct{}, 1)
				source := &memorySource{
					blocks: evenBlocks(2, 3, 3, 10), before: func(ctx context.Context, step string) error {
						if step != at {
							return nil
						}
						select {
						case reached <- struct{}{}:
						default:
						}
						<-ctx.Done()
						return ctx.Err()
					},
				}
				member := startMember(t, "a", source)
				ctx, cancel := context.WithCancel(t.Context())
				if how == "deadline" {
					ctx, cancel = context.WithTimeout(t.Context(), 50*time.Millisecond)
				}
				defer cancel()
				session := startClient(t, member).Session("t", blockList(2), 0, 1<<40)
				if how == "cancel" {
					go func() {
						<-reached
						cancel()
					}()
				}
				var err error
				if at == "labels" {
					_, err = session.LabelNames(ctx, nil)
				} else {
					var sets []storage.ChunkSeriesSet
					if sets, err = session.Select(ctx, nil, nameMatcher()); err == nil && how != "close" {
						_, err = readMerged(sets, true)
					}
				}
				if how != "close" {
					require.Error(t, err)
					require.Contains(t, []errkind.Kind{errkind.Canceled, errkind.Unavailable}, errkind.Of(err), "%v",
						err)
				}
				require.NoError(t, session.Close())
				poll.Until(t, func() bool {
					_, _, _, open := source.counts()
					return open == 0
				}, 20*time.Second, time.Millisecond, "the server's session is closed")
			})
		}
	}
}

// Chunks that exceed the flow control window must be readable in any order.
func TestChunksLargerThanFlowControlWindow(t *testing.T) {
	source := &memorySource{blocks: evenBlocks(1, 5, 3, 700<<10)}
	session := startClient(t, startMember(t, "a", source)).Session("t", blockList(1), 0, 1<<40)
	defer session.Close()
	sets, err := session.Select(t.Context(), nil, nameMatcher())
	require.NoError(t, err)
	var all []storage.ChunkSeries
	for sets[0].Next() {
		all = append(all, sets[0].At())
	}
	for _, i := range []int{4, 0, 3, 1, 2, 4} {
		s, err := readChunks(all[i])
		require.NoError(t, err)
		require.Len(t, s.chunks, 3)
		require.Equal(t, source.blocks[blockList(1)[0].ULID][i].chunks[2].Chunk.Bytes(), s.chunks[2].Chunk.Bytes())
	}
}

// BucketSource sessions must implement Prefetcher. Otherwise a slow querier would hold memory that
// other queries need.
func TestBucketSourceSessionImplementsPrefetcher(t *testing.T) {
	local, err := reader.NewBucketSource(reader.Config{}, bucket.NewInMemory(), nil, nil, nil, nil,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	session := local.Session("t", nil, 0, 1)
	require.Implements(t, (*seriesrpc.Prefetcher)(nil), session)
	require.NoError(t, session.Close())
	require.NoError(t, local.Close())
}

func TestRequestRoundTrip(t *testing.T) {
	b := block(7)
	b.Labels, b.SeriesIndexBytes, b.DirectoryBytes = map[string]string{"cluster": "eu"}, 123, 45
	matchers := []*labels.Matcher{
		labels.MustNewMatcher(labels.MatchEqual, "a\xff", "b\xfe"),
		labels.MustNewMatcher(labels.MatchNotRegexp, "x", "y.*|z"),
	}
	r := (&session{blocks: []manifest.Block{b}, mint: math.MinInt64, maxt: math.MaxInt64}).request([]int{0}, matchers)
	r.SelectHints = &storage.SelectHints{
		Start:      math.MinInt64,
		End:        9,
		Limit:      3,
		Func:       "rate",
		ShardCount: math.MaxUint64,
		ShardIndex: math.MaxUint64 - 1,
	}
	r.LabelName, r.LabelHints = []byte("n\xff"), &storage.LabelHints{Limit: 3}
	data, err := json.Marshal(r)
	require.NoError(t, err)
	var got request
	require.NoError(t, json.Unmarshal(data, &got))
	require.Equal(t, r, &got)
	gotMatchers, err := got.validate()
	require.NoError(t, err)
	require.Equal(t, fmt.Sprint(matchers), fmt.Sprint(gotMatchers))
	require.Equal(t, matchers[0].Value, gotMatchers[0].Value)
	require.Nil(t, got.Blocks[0].Sources, "sources must not be sent")
	require.NotNil(t, b.Sources)
}

func TestInvalidRequestsAreRejected(t *testing.T) {
	for want, change := range map[string]func(*request){
		"contains no blocks": func(r *request) { r.Blocks = nil },
		"twice":              func(r *request) { r.Blocks = append(r.Blocks, r.Blocks[0]) },
		"matcher type 9":     func(r *request) { r.Matchers = []ingesterapi.Matcher{{Type: 9}} },
		"missing closing": func(r *request) {
			r.Matchers = []ingesterapi.Matcher{{Type: labels.MatchRegexp, Name: []byte("a"), Value: []byte("(")}}
		},
	} {
		r := &request{Blocks: blockList(1)}
		change(r)
		_, err := r.validate()
		requireKind(t, err, errkind.Invalid)
		require.ErrorContains(t, err, want)
	}
}
