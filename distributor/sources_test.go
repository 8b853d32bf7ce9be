package distributor

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/distributor/tenantcache"
)

func TestLongReplicaNamesCannotFillSeriesCache(t *testing.T) {
	var table sourceTable
	account := tenantcache.NewBudget(1 << 30).NewAccount()
	long := strings.Repeat("x", 500)
	for i := 0; !table.exhausted.Load(); i++ {
		table.add(hapair.Source{Cluster: long, Replica: long + strconv.Itoa(i)}, account)
	}
	require.Less(t, account.Used(), int64(17<<20))
}
