package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/chunkstore/bucket/backend"
	"github.com/duramendb/duramen/chunkstore/bucket/identity"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/ring"
)

const (
	lockName     = "lock"
	instanceName = "instance.json"
)

// dataDir is the directory of everything on local disk, locked for this process.
type dataDir struct {
	path     string
	lock     *os.File
	instance instance
}

// instance identifies the data directory. It is created once with the directory, so that a replaced disk differs from one that
// returned.
type instance struct {
	StorageID string `json:"storage_id"`
	// ZoneOrdinal is where in a cluster an ingester with this directory takes part; nil before it did, and after it left.
	ZoneOrdinal *zoneOrdinal `json:"place,omitempty"`
}

// openDataDir creates the directory when it is missing and locks it. A second process gets an error that says who holds
// the lock. The lock ends with the process, however it ends.
func openDataDir(path string, log *slog.Logger) (*dataDir, error) {
	if err := os.MkdirAll(path, 0o755); err != nil {
		return nil, fmt.Errorf("create data directory: %w", err)
	}
	lock, err := lockDir(path)
	if err != nil {
		return nil, err
	}
	d := &dataDir{path: path, lock: lock}
	if err := d.openInstance(log); err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

func lockDir(path string) (*os.File, error) {
	name := filepath.Join(path, lockName)
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		holder, _ := io.ReadAll(io.LimitReader(f, 64)) // for the message only
		_ = f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("data directory %s is in use by another process (%s, lock file %s): stop it, or set "+
				"another -data-dir", path, strings.TrimSpace(string(holder)), name)
		}
		return nil, fmt.Errorf("lock data directory %s: %w", path, err)
	}
	// What stands in the file is for people; the lock is the kernel's.
	err = f.Truncate(0)
	if err == nil {
		_, err = f.WriteAt(fmt.Appendf(nil, "pid %d\n", os.Getpid()), 0)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("lock data directory: %w", err), f.Close())
	}
	return f, nil
}

func (d *dataDir) close() error { return d.lock.Close() }

// openInstance reads the file, or creates it durably. In place of one that is damaged a member of a cluster has its identity in
// the file of the ring; for a node that is alone a new one is as good, and where it took part it notes anew.
func (d *dataDir) openInstance(log *slog.Logger) error {
	name, i := filepath.Join(d.path, instanceName), &d.instance
	err := fsutil.ReadJSON(name, i)
	switch {
	case err == nil && i.StorageID != "":
		return nil
	case errors.Is(err, os.ErrNotExist):
		if err := d.initBucketFile(); err != nil {
			return err
		}
	case err != nil && !errors.Is(err, fsutil.ErrDamaged):
		return fmt.Errorf("who this node is: %w", err)
	default:
		*i = instance{}
		_ = fsutil.ReadJSON(filepath.Join(d.path, "ring", "member.json"), i) // may be damaged as well, or not there
		log.Warn("file with this node's identity was damaged, rewriting it", "file", name, "err", err, "storage", i.StorageID)
	}
	i.StorageID = cmp.Or(i.StorageID, ulid.Make().String())
	return d.write(instanceName, i)
}

// bootID names the run of this machine, "" where the system does not tell, or when every sample is on disk before it is
// acknowledged. With it the ring knows at the next start whether the machine has stopped without writing what came last.
func (a *App) bootID() string {
	if a.cfg.Ingester.WALSync == ingester.SyncCommit {
		return ""
	}
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // on Linux alone
	return strings.TrimSpace(string(id))
}

// zoneOrdinal is which series an ingester holds: those of its ordinal, one copy in its zone.
type zoneOrdinal struct {
	Zone    string `json:"zone"`
	Ordinal int    `json:"ordinal"`
}

func (p zoneOrdinal) String() string {
	if p.Zone == "" {
		return fmt.Sprintf("ordinal %d without a zone", p.Ordinal)
	}
	return fmt.Sprintf("ordinal %d of zone %s", p.Ordinal, p.Zone)
}

// write replaces a small file durably.
func (d *dataDir) write(name string, v any) error {
	return fsutil.WriteJSON(filepath.Join(d.path, name), v)
}

// ingester is the folder of the ingester's tenants.
func (d *dataDir) ingester() string { return filepath.Join(d.path, "ingester") }

// checkZoneOrdinal returns an error when the ingester would start in another zone or with another ordinal while its disk holds
// samples that the bucket may lack. Readers would take the old zone for complete without it, and nobody would look for these
// samples in the new one. ordinal may be ring.NoOrdinal, for one that is claimed later.
func (d *dataDir) checkZoneOrdinal(zone string, ordinal int) error {
	was := d.instance.ZoneOrdinal
	if was == nil || was.Zone == zone && (ordinal == ring.NoOrdinal || ordinal == was.Ordinal) {
		return nil
	}
	unshipped, err := ingester.UnshippedOnDisk(d.ingester())
	if err != nil {
		return fmt.Errorf("data directory %s: %w", d.path, err)
	}
	if len(unshipped) == 0 {
		return nil
	}
	now := "another one of zone " + zone
	if ordinal != ring.NoOrdinal {
		now = zoneOrdinal{Zone: zone, Ordinal: ordinal}.String()
	}
	return fmt.Errorf("data directory %s is that of %s, with samples of %d tenants that may not be in the bucket (%s), and "+
		"this ingester is to be %s: start it as what it was, POST /ingester/prepare-shutdown, and stop it when it is "+
		"emptied; then it can be another one", d.path, was, len(unshipped), strings.Join(unshipped[:min(3, len(unshipped))], ", "),
		now)
}

// setZoneOrdinal notes where the ingester takes part; nil when everything is in the bucket, and the directory may be used anywhere.
func (d *dataDir) setZoneOrdinal(p *zoneOrdinal) error {
	next := d.instance
	next.ZoneOrdinal = p
	if err := d.write(instanceName, next); err != nil {
		return fmt.Errorf("save the ingester's zone and ordinal: %w", err)
	}
	d.instance = next
	return nil
}

// bucketFileName is the file of the data directory that says which bucket it was used with.
const bucketFileName = "bucket.json"

// bucketFile is what it holds.
type bucketFile struct {
	ID string `json:"id"`
}

// initBucketFile records that a new data directory has not been used with any bucket. If the first
// start cannot reach its bucket, the record lets the next start initialize an empty one.
func (d *dataDir) initBucketFile() error {
	if _, err := os.Stat(filepath.Join(d.path, bucketFileName)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return d.write(bucketFileName, bucketFile{})
}

// bucketID returns the identity of the bucket that this directory was used with, or "" if there is
// none. lost reports that the record is missing or corrupt, so the directory may have been used with
// a bucket of unknown identity.
func (d *dataDir) bucketID(log *slog.Logger) (id string, lost bool, _ error) {
	var b bucketFile
	err := fsutil.ReadJSON(filepath.Join(d.path, bucketFileName), &b)
	if errors.Is(err, fsutil.ErrDamaged) {
		log.Warn("record of the bucket's identity damaged, reading it from the bucket", "err", err)
	} else if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", false, fmt.Errorf("what bucket this node uses: %w", err)
	}
	return b.ID, err != nil, nil
}

// bucketIdentity configures the check of the bucket ID. A process that keeps samples on its disk, or is alone, remembers the ID
// over restarts; any other member of a cluster learns it from the ingesters.
func (a *App) bucketIdentity() (identity.Config, error) {
	cfg := identity.Config{Create: a.listsBlocks(), Former: a.cfg.Bucket.AcceptNewIdentity, Setting: "bucket.filesystem.directory"}
	if a.cfg.Bucket.Backend == backend.S3 {
		cfg.Setting = "bucket.s3.bucket_name"
	}
	if a.cfg.clustered() {
		cfg.Cluster, cfg.Announce = a.clusterBucket, a.announceBucket
	}
	if a.cfg.clustered() && !a.listsBlocks() {
		return cfg, nil
	}
	var err error
	if cfg.Known, cfg.Used, err = a.dataDir.bucketID(a.logger("bucket")); err != nil {
		return cfg, err
	}
	cfg.Remember = func(id string) error { return a.dataDir.write(bucketFileName, bucketFile{id}) }
	return cfg, nil
}

// clusterBucket returns the bucket ID announced by the ingester that registered first, and that ingester's name.
func (a *App) clusterBucket() (id, by string) {
	if a.ring == nil { // it stands further down in the table
		return "", ""
	}
	return firstIngesterBucket(a.ring.Ring(), a.instanceID)
}

// firstIngesterBucket returns the bucket ID of the ingester that registered first, among those alive that announce one. It is
// "" when that is this process. So two ingesters with different buckets agree on which is right.
func firstIngesterBucket(snapshot *ring.Ring, self string) (id, by string) {
	var first ring.Member
	for _, m := range snapshot.Members(ring.RoleIngester) {
		if m.ID != self && m.BucketID == "" {
			continue
		}
		if first.ID == "" || m.Registered < first.Registered || m.Registered == first.Registered && m.ID < first.ID {
			first = m
		}
	}
	if first.ID == self {
		return "", ""
	}
	return first.BucketID, "ingester " + first.ID
}

// announceBucket tells the other members which bucket is used here.
func (a *App) announceBucket(id string) {
	if a.ring == nil {
		return
	}
	if self := a.ring.Self(); self.ID != "" && self.BucketID != id {
		a.ring.Update(func(m *ring.Member) { m.BucketID = id })
	}
}

// newClusterID returns the identity for a cluster that begins: that of the bucket, which its first ingesters share.
func (a *App) newClusterID(ctx context.Context) (string, error) {
	if err := a.guardedBucket.Verify(ctx); err != nil {
		return "", err
	}
	id, err := a.guardedBucket.State()
	if id == "" && err == nil {
		err = errors.New("it has none yet")
	}
	return id, err
}

const (
	clockName = "clock.json"
	// clockInterval is how often the clock is judged at least, and the file written.
	clockInterval = time.Minute
)

// buildClock reads what is known of the clock: with that it is judged before anything is deleted for its age.
func buildClock(a *App) (*service.Service, error) {
	built, _ := time.Parse(time.RFC3339, a.build.Date) // a build without a date has the zero time
	a.clock = wallclock.New(clockHistory(filepath.Join(a.dataDir.path, clockName)), time.Now(), built, a.logger("clock"), a.reg)
	return service.NewService("clock", service.Phases{
		Running: func(ctx context.Context) error {
			tick := time.NewTicker(clockInterval)
			defer tick.Stop()
			for {
				a.judgeClock()
				select {
				case <-ctx.Done():
					a.judgeClock()
					return ctx.Err()
				case <-tick.C:
				}
			}
		},
	}), nil
}

// judgeClock looks at the clock and keeps for the next start what is known of it.
func (a *App) judgeClock() {
	_ = a.clock.Check(time.Now()) // it is logged
	if err := a.dataDir.write(clockName, a.clock.History()); err != nil {
		a.logger("clock").Warn("clock history not written", "err", err)
	}
}

// clockHistory reads the file. Where it is missing or damaged, the newest file or folder of a tenant stands for it.
func clockHistory(name string) (h wallclock.History) {
	if fsutil.ReadJSON(name, &h) == nil {
		return h
	}
	h = wallclock.History{}
	paths, _ := filepath.Glob(filepath.Join(filepath.Dir(name), "*/*/*")) // the pattern is good
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && info.ModTime().After(h.Trusted.Wall) {
			h.Trusted.Wall = info.ModTime()
		}
	}
	h.Latest = h.Trusted
	return h
}
