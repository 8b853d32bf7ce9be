package app

import (
	"context"
	"path/filepath"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/distributor/haaudit"
	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/ingester/membership"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/rpc/grpcserver"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/tenant/budget/cores"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// ingesterRole stores recent samples and uploads them to the bucket.
type ingesterRole struct {
	shared

	ingester    *ingester.Ingester
	membership  *membership.Membership  // nil on a single node
	reservation *membership.Reservation // nil in a cluster
}

func (i *ingesterRole) buildIngester() (_ *service.Service, err error) {
	opts := ingester.Options{
		Dir:              i.dataDir.IngesterDir(),
		InventoryDir:     i.dataDir.InventoryDir(),
		InventoryCounter: i.dataDir,
		Writer:           "ingester/" + i.dataDir.StorageID(),
		Tracing:          i.tracing,
		ClockCheck:       i.clock.Check,
		VolumeSpace:      i.host.VolumeSpace,
		SyncVolume:       i.host.SyncVolume,
		SeriesBudget:     i.memory.SeriesBudget(),
		Allocated:        i.pressure.Add,
		Pressure:         i.pressure.Pressure,
		Accounts:         i.accounts,
	}
	if i.ring != nil {
		opts.Cluster = locallimits.ForIngester(i.limits, i.ring, i.instanceID)
		opts.ReportLoss = i.disk.ReportLoss
		opts.Replicated = func() bool { return !i.disk.Migrating() && i.ring.Ring().Record().GuaranteedReplicas() > 1 }
	}

	i.ingester, err = ingester.New(i.cfg.Ingester, opts, i.guardedBucket, i.manifests, i.limits, i.now,
		i.logger("ingester"), i.reg)
	if err != nil {
		return nil, err
	}
	if i.reservation != nil {
		i.reservation.Ingester = i.ingester
	}

	i.probe(admin.CheckIngester, 0, i.ingester.Check)
	i.watch(admin.CheckDiskSpace, i.ingester.CheckSpace)
	i.watch("local blocks", i.ingester.CheckBlocks)
	i.watch("metric metadata", i.ingester.CheckMetadata)
	i.watch("series writers", i.ingester.CheckWriters)
	i.watch("stream files", i.ingester.CheckStreamFiles)
	if i.ring != nil { // On a single node, the distributor's check covers the ingester.
		i.watch(admin.CheckIngesterWrites, i.ingester.CheckWrites)
	}
	return i.ingester.Service(), nil
}

func (i *ingesterRole) buildHAVoter() (*service.Service, error) {
	haaudit.HandleProbes(i.members, i.ingester.Probe)
	return hapair.NewVoterService(filepath.Join(i.dataDir.Path(), "ha"), i.members, i.ring, i.ingester.IsDeleting,
		i.limits, i.accounts, i.now, i.logger("ha"), i.reg), nil
}

// registerIngester serves the writes and reads of the other members.
func (i *ingesterRole) registerIngester(s *grpcserver.Server) {
	self := i.localIngester()
	push := rpc.NewServer(i.localPusher(), self, i.memory.Bytes(memory.ReceivedWrites), i.tracing,
		i.logger("push"), i.reg)
	read := rpc.NewReadServer(i.ingester, self, i.memory.Bytes(memory.ReadStreams), i.logger("read"), i.reg)
	push.Register(s.GRPC())
	read.Register(s.Reusable())
	rpc.RegisterMembers(s.GRPC(), i.ring)
	s.OnDrain(push.Drain)
	s.OnStopped(push.Wait)
	s.OnStopped(read.Wait)
}

// ingesterRoutes returns the routes of the ingester.
func (i *ingesterRole) ingesterRoutes() (table []route) {
	operate := i.needs(auth.Operate)
	if i.membership != nil {
		table = append(table, newRoute("GET POST DELETE", "/ingester/prepare-shutdown", operate, i.membership))
	}
	return append(table,
		newRoute("POST", "/ingester/flush", operate, i.ingester.FlushHandler()),
		newRoute("GET", "/ingester/tenants", i.needs(auth.ListTenants), i.ingester.TenantsHandler()),
	)
}

// prioritizedPusher gives the writes of the local ingester priority over queries.
type prioritizedPusher struct {
	ingester rpc.Pusher
	cores    *cores.Scheduler
}

// localPusher returns the entry point for all writes to the ingester of this process.
func (i *ingesterRole) localPusher() prioritizedPusher { return prioritizedPusher{i.ingester, i.cores} }

// Push implements distributor.Pusher.
func (p prioritizedPusher) Push(
	ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult,
) error {
	p.cores.BeginWrite()
	defer p.cores.EndWrite()
	return p.ingester.Push(ctx, tenantID, b, r)
}
