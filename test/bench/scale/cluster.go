package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
)

const (
	tenantID         = "bench"
	intervalMillis   = 15_000
	seriesPerRequest = 2000
	connections      = 8
	buckets          = 10
	// settleTime lets gossip reach all members, and lets deferred work end before CPU time is read.
	settleTime = 3 * time.Second
)

// testCluster has one distributor, and a first querier that does not split queries.
type testCluster struct {
	*cluster.Cluster

	series     int
	start, end int64 // times of the first and the last scrape
}

func (b benchmark) withCluster(ctx context.Context, ingesters int, run func(*testCluster) error) error {
	dir, err := os.MkdirTemp("", "duramen-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	var members []cluster.Member
	for i := range ingesters {
		zone := "abc"[i%3:][:1]
		members = append(members,
			cluster.Member{Name: fmt.Sprint("ingester-", zone, "-", i/3), Target: "ingester", Zone: zone})
	}
	members = append(members, cluster.Member{Name: "distributor", Target: "distributor", Zone: "a"},
		cluster.Member{Name: "querier-0", Target: "querier", Zone: "a", Args: []string{"-querier.split-series=0"}})
	c, err := cluster.New(cluster.Config{Binary: b.binary, Dir: dir, Members: members, Args: []string{
		fmt.Sprint("-ring.replication-factor=", min(ingesters, 3)), "-querier.result-cache-share=0",
	}})
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.Start(ctx, c.Nodes...); err != nil {
		return err
	}
	time.Sleep(settleTime)
	return run(&testCluster{Cluster: c})
}

// addQueriers starts queriers until there are n.
func (c *testCluster) addQueriers(ctx context.Context, n int) error {
	for i := len(c.With("querier")); i < n; i++ {
		node, err := c.Add(cluster.Member{Name: fmt.Sprint("querier-", i), Target: "querier", Zone: "a"})
		if err == nil {
			err = c.Start(ctx, node)
		}
		if err != nil {
			return err
		}
	}
	time.Sleep(settleTime)
	return nil
}

// usage is the CPU time of each process.
type usage map[*cluster.Node]time.Duration

func (u usage) total() (sum time.Duration) {
	for _, cpu := range u {
		sum += cpu
	}
	return sum
}

func (u usage) busiest(target string) (most time.Duration) {
	for n, cpu := range u {
		if n.Target == target {
			most = max(most, cpu)
		}
	}
	return most
}

// measure adds the CPU time during work to u, divided by rounds.
func (c *testCluster) measure(u usage, rounds int, work func() error) error {
	add := func(divisor int) error {
		for _, n := range c.Nodes {
			used, err := n.Usage()
			if err != nil {
				return err
			}
			u[n] += used.CPU / time.Duration(divisor)
		}
		return nil
	}
	return errors.Join(add(-rounds), work(), add(rounds))
}

// load writes the series, and returns the CPU time without the first scrape, which creates them.
func (c *testCluster) load(ctx context.Context, series, scrapes int) (usage, error) {
	c.series, c.end = series, time.Now().Unix()*1000
	c.start = c.end - int64(scrapes-1)*intervalMillis
	writer, u := client.Duramen(c.With("distributor")[0].URL(), tenantID), usage{}
	defer writer.CloseIdle()
	if err := c.scrape(ctx, writer, 0); err != nil {
		return nil, err
	}
	return u, c.measure(u, 1, func() (err error) {
		for scrape := 1; scrape < scrapes && err == nil; scrape++ {
			err = c.scrape(ctx, writer, scrape)
		}
		time.Sleep(settleTime)
		return err
	})
}

func (c *testCluster) scrape(ctx context.Context, writer *client.Client, scrape int) error {
	var requests errgroup.Group
	requests.SetLimit(connections)
	for first := 0; first < c.series; first += seriesPerRequest {
		var request prompb.WriteRequest
		for i := first; i < min(first+seriesPerRequest, c.series); i++ {
			request.Timeseries = append(request.Timeseries, prompb.TimeSeries{
				Labels: []prompb.Label{
					{Name: "__name__", Value: "x_bucket"},
					{Name: "job", Value: "api"},
					{Name: "le", Value: strconv.Itoa(i % buckets)},
					{Name: "pod", Value: "api-5d78f9c6b4-" + strconv.Itoa(i/buckets)},
				},
				Samples: []prompb.Sample{{
					Timestamp: c.start + int64(scrape)*intervalMillis,
					Value:     float64(scrape*100 + (i+scrape*scrape)%97),
				}},
			})
		}
		requests.Go(func() error {
			body, err := request.Marshal()
			if err != nil {
				return err
			}
			r, err := writer.Push(ctx, client.V1, body)
			if err == nil && !r.OK() {
				err = fmt.Errorf("write failed with status %d: %s", r.Status, r.Body)
			}
			return err
		})
	}
	return requests.Wait()
}

// measureQueries sends the query to the given queriers in turn, and returns the mean CPU time for each of them.
// It omits the first round, in which a querier finds out that the query is large.
func (c *testCluster) measureQueries(ctx context.Context, rounds int, queriers ...int) ([]usage, error) {
	path := "/api/v1/query_range?" + url.Values{
		"query": {query}, "start": {fmt.Sprint(c.start / 1000)}, "end": {fmt.Sprint(c.end / 1000)}, "step": {"15"},
	}.Encode()
	usages := make([]usage, len(queriers))
	var want []client.Series
	for round := range rounds + 1 {
		for i, number := range queriers {
			reader := client.Duramen(c.With("querier")[number].URL(), tenantID)
			reader.HTTP.Timeout = 0
			if round < 2 {
				usages[i] = usage{}
			}
			var got struct{ Result []client.Series }
			err := c.measure(usages[i], rounds, func() error { return reader.GetAPI(ctx, path, &got) })
			if want == nil && err == nil {
				want, err = got.Result, c.checkCount(ctx, reader)
			}
			if reader.CloseIdle(); err != nil {
				return nil, err
			}
			if difference := client.Difference(want, got.Result); difference != "" || len(want) != buckets {
				return nil, fmt.Errorf("querier %d returned a wrong result with %d series: %s",
					number, len(want), difference)
			}
		}
	}
	return usages, nil
}

// checkCount returns an error unless a query finds all series.
func (c *testCluster) checkCount(ctx context.Context, reader *client.Client) error {
	var got []any
	err := reader.Query(ctx, fmt.Sprint("count(x_bucket) == ", c.series), c.end, &got)
	if err == nil && len(got) != 1 {
		err = fmt.Errorf("the cluster does not return %d series", c.series)
	}
	return err
}
