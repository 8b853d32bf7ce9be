package storegateway

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ring"
)

// Member identifies one store-gateway instance.
type Member struct {
	// ID determines which blocks are assigned to the store-gateway. It must stay the same as long
	// as the store-gateway keeps its caches.
	ID string
	// Address is the gRPC address as host:port.
	Address string
}

// String returns the member's ID and address for use in error messages.
func (m Member) String() string {
	if m.ID == m.Address {
		return m.ID
	}
	return fmt.Sprintf("%s (%s)", m.ID, m.Address)
}

// Members provides the current list of store-gateways. A returned slice must not be modified
// afterwards.
type Members interface{ StoreGateways() []Member }

// RingMembers lists the store-gateways of the ring that the function returns.
type RingMembers func() *ring.Ring

// StoreGateways implements Members.
func (current RingMembers) StoreGateways() (members []Member) {
	for _, m := range current().Members(ring.RoleStoreGateway) {
		members = append(members, Member{ID: m.ID, Address: m.Address})
	}
	return members
}

// loadFactor limits how unevenly a query's blocks are spread across store-gateways. Each
// store-gateway gets at most loadFactor times the mean number of blocks. Without this limit, the
// busiest one would get about 1.5 times the mean for a query over 30 blocks, and would delay the
// query. In exchange, about 10% of the blocks go to a store-gateway that has not cached them.
const loadFactor = 1.25

// preference returns the order in which to try the store-gateways for a block, as indexes into the
// members slice. It uses rendezvous hashing, so adding or removing a store-gateway moves only the
// blocks for which that store-gateway is the first choice.
func preference(members []Member, block ulid.ULID) []int {
	scores := make([]uint64, len(members))
	order := make([]int, len(members))
	for i, m := range members {
		scores[i], order[i] = score(m, block), i
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Or(cmp.Compare(scores[b], scores[a]), a-b) })
	return order
}

func score(m Member, block ulid.ULID) uint64 {
	var d xxhash.Digest
	d.Reset()
	_, _ = d.WriteString(m.ID) // Never fails.
	_, _ = d.Write(block[:])
	return d.Sum64()
}

// assignBlocks selects a store-gateway for each block, and returns the index of each selected
// store-gateway in the members slice. It uses rendezvous hashing, but skips store-gateways that
// already have too many blocks. The result is deterministic.
func assignBlocks(members []Member, blocks []manifest.Block) []int {
	capacity := int(math.Ceil(loadFactor * float64(len(blocks)) / float64(len(members))))
	load := make([]int, len(members))
	chosen := make([]int, len(blocks))
	for i, b := range blocks {
		for _, m := range preference(members, b.ULID) {
			if load[m] < capacity {
				load[m]++
				chosen[i] = m
				break
			}
		}
	}
	return chosen
}
