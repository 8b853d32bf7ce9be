package rulestore

import (
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket/s3"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/s3test"
)

// Several Stores write to a real S3 server that is killed and restarted in between. Writers retry
// failed changes, and each change must be stored exactly once.
func TestWritersWhileTheServerDies(t *testing.T) {
	server := s3test.Start(t, s3test.Options{})
	var cfg s3.Config
	cfg.RegisterFlags(flag.NewFlagSet("test", flag.PanicOnError))
	cfg.BucketName, cfg.Endpoint, cfg.Region, cfg.Insecure = server.NewBucket(t), server.Address(), s3test.Region, true
	cfg.AccessKeyID, cfg.SecretAccessKey, cfg.FirstBackoff = s3test.AccessKey, s3test.SecretKey, time.Millisecond
	const writers, each = 4, 6
	done := make(chan struct{}, writers*each)
	var wg sync.WaitGroup
	open := func() *Store {
		bkt, err := s3.New(cfg, nil, discardLogger(), nil)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, bkt.Close()) })
		return newStore(bkt)
	}
	for w := range writers {
		s := open()
		wg.Go(func() {
			for i := range each {
				g := group(fmt.Sprint(w), fmt.Sprint(i), "up")
				for t.Context().Err() == nil {
					_, err := s.Update(t.Context(), "t", func(groups []Group) ([]Group, error) {
						if find(groups, g.Namespace, g.Name) >= 0 {
							return groups, nil
						}
						return append(groups, g), nil
					})
					if err == nil {
						break
					}
					if errkind.Of(err) != errkind.Unavailable {
						t.Error(err)
						return
					}
				}
				done <- struct{}{}
			}
		})
	}
	for range writers * each / 2 {
		<-done
	}
	require.NoError(t, server.Restart())
	wg.Wait()
	set, err := open().Get(t.Context(), "t")
	require.NoError(t, err)
	require.Len(t, set.Groups, writers*each)
	found := names(set)
	slices.Sort(found)
	require.Len(t, slices.Compact(found), writers*each)
}
