package conversioncache

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/tenantcache"
)

func TestKeysOfDifferentSequencesDiffer(t *testing.T) {
	set := func(elements ...string) (s Set) {
		for _, e := range elements {
			s.Add([]byte(e))
		}
		return s
	}
	root := NewKey("a")
	keys := []Key{
		{},
		root, NewKey("b"), root.With(nil), root.WithNumber(0), root.WithNumber(1), root.WithSet(Set{}),
		root.With([]byte("xy")), root.With([]byte("x")).With([]byte("y")), root.With([]byte("y")).With([]byte("x")),
		root.WithSet(set("xy")), root.WithSet(set("x", "y")), root.WithSet(set("x", "x")), root.WithSet(set("y", "y")),
	}
	for i, k := range keys {
		require.NotContains(t, keys[:i], k, i)
	}
	require.Equal(t, set("x", "y"), set("y", "x"))
}

func TestUnusedRecordsExpire(t *testing.T) {
	var c Cache
	budget := tenantcache.NewBudget(8 << 20)
	account := budget.NewAccount()
	const records = 1000
	root := NewKey("test")
	for i := range uint64(2 * records) {
		record := make(Record, 0, 500)
		record.AddNumber(i)
		c.Open(budget, account, 100).Put(root.WithNumber(i), record[:cap(record)])
	}
	used := account.Used()

	for minute := uint32(100); minute < 100+4*generationMinutes; minute++ {
		lookups := make([]Lookup, records)
		for i := range lookups {
			lookups[i].Key = root.WithNumber(uint64(i))
		}
		c.Open(budget, account, minute).GetAll(lookups)
		for i, l := range lookups {
			require.EqualValues(t, i, l.Record.ReadNumber())
		}
	}
	require.Less(t, account.Used(), used*3/4)
	require.Nil(t, c.Open(budget, account, 100+4*generationMinutes).Get(root.WithNumber(records)))

	for minute := range uint32(2*generationMinutes + 3) {
		c.Expire(account, 100+4*generationMinutes+minute)
	}
	require.Zero(t, account.Used(), "records must also expire without lookups")

	c.Open(budget, account, 100).Put(root, Record("record"))
	c.Close(account)
	c.Open(budget, account, 100).Put(root, Record("record"))
	require.Zero(t, account.Used())
}

func TestCacheLeavesAQuarterOfTheBudget(t *testing.T) {
	var c Cache
	budget := tenantcache.NewBudget(1 << 20)
	account := budget.NewAccount()
	h, record := c.Open(budget, account, 0), make(Record, 1000)
	key := NewKey("test")
	h.Put(key, make(Record, MaxRecordBytes+1))
	require.Zero(t, account.Used())

	for i := range uint64(2000) {
		h.Put(Key{}.WithNumber(i), record)
	}
	require.InDelta(t, 3<<18, account.Used(), 5000)

	c.Clear(account)
	require.Zero(t, account.Used())
	h.Put(key, record)
	record[0] = 1
	require.Equal(t, make(Record, 1000), h.Get(key))
}

func TestConcurrentRequestsKeepTheAccountExact(t *testing.T) {
	var c Cache
	budget := tenantcache.NewBudget(1 << 20)
	account := budget.NewAccount()
	var requests sync.WaitGroup
	for range 4 {
		requests.Go(func() {
			for minute := range uint32(100) {
				h, lookups := c.Open(budget, account, minute), make([]Lookup, 100)
				for i := range lookups {
					lookups[i].Key = Key{}.WithNumber(uint64(i) + uint64(minute))
				}
				h.GetAll(lookups)
				for _, l := range lookups {
					h.Put(l.Key, Record("record"))
				}
			}
		})
	}
	requests.Wait()
	c.Clear(account)
	require.Zero(t, account.Used())
}
