package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"time"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/api"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

const (
	glanceName  = "glance"
	smallGuests = 3  // of each cluster but the large one
	smallOnNode = 14 // such guests, which leaves room for one of the large cluster
)

// glanceRow has the times of looking at a site. Each request includes a TLS handshake.
type glanceRow struct {
	Nodes    int `json:"nodes"`
	Clusters int `json:"clusters"` // one of them has a guest on every node

	CommitMS      result.Sample `json:"commit_ms"` // of that one
	SmallCommitMS result.Sample `json:"small_commit_ms"`
	ScrapeMS      result.Sample `json:"scrape_ms"`
	OverviewMS    result.Sample `json:"overview_ms"`
}

var glanceColumns = []result.Column[glanceRow]{
	{Name: "NODES", Cell: func(r glanceRow) string { return strconv.Itoa(r.Nodes) }},
	{Name: "CLUSTERS", Cell: func(r glanceRow) string { return strconv.Itoa(r.Clusters) }},
	{Name: "COMMIT ms", Cell: func(r glanceRow) string { return r.CommitMS.String() }},
	{Name: "SMALL COMMIT ms", Cell: func(r glanceRow) string { return r.SmallCommitMS.String() }},
	{Name: "SCRAPE ms", Cell: func(r glanceRow) string { return r.ScrapeMS.String() }},
	{Name: "OVERVIEW ms", Cell: func(r glanceRow) string { return r.OverviewMS.String() }},
	{Name: "N", Cell: func(r glanceRow) string { return strconv.Itoa(len(r.CommitMS)) }},
}

func runGlance(ctx context.Context, o options, s *site, stdout io.Writer) error {
	doc, err := result.New[glanceRow](ctx, glanceName)
	if err != nil {
		return err
	}
	if s.support, err = realSupport(ctx); err != nil {
		return err
	}
	s.settings = "metrics: {listen: '127.0.0.1:0'}\nweb: {listen: '127.0.0.1:0'}\n"
	r := glanceRow{Nodes: s.nodes, Clusters: o.clusters}
	// Each start calls every node, so the small clusters start while the site has only the nodes that they need.
	s.nodes = min(s.nodes, o.clusters*smallGuests/smallOnNode+smallGuests)
	if err := s.with(ctx, func() error { return s.glance(ctx, o, &r) }); err != nil {
		return err
	}
	doc.Rows = []glanceRow{r}
	doc.Goals = []result.Goal{
		result.AtMost("scrape over commit", 0.1, r.ScrapeMS.Median()/r.CommitMS.Median()),
		result.AtMost("overview over commit", 0.1, r.OverviewMS.Median()/r.CommitMS.Median()),
	}
	return doc.Print(stdout, o.json, glanceColumns)
}

func smallName(i int) string { return fmt.Sprint("small-", i) }

// populate starts the small clusters, the other nodes and the large cluster, and takes a checkpoint of each cluster.
func (s *site) populate(ctx context.Context, clusters, nodes int) error {
	bring := func(cluster string, guests int) error {
		if _, err := s.operator.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: spread(cluster, guests)}); err != nil {
			return err
		}
		if _, err := follow(s.operator.StartCluster(ctx, &api.StartClusterRequest{Name: cluster})); err != nil {
			return fmt.Errorf("start %s: %w", cluster, err)
		}
		return s.commit(ctx, cluster)
	}
	for i := 1; i < clusters; i++ {
		if err := bring(smallName(i), min(smallGuests, s.nodes)); err != nil {
			return err
		}
	}
	if err := s.grow(ctx, nodes); err != nil {
		return err
	}
	return bring(name, nodes)
}

func (s *site) commit(ctx context.Context, cluster string) error {
	_, err := follow(s.operator.TakeCheckpoint(ctx, &api.CheckpointRequest{Cluster: cluster}))
	return err
}

// glance takes turns with the measurements, so that all see the same load.
func (s *site) glance(ctx context.Context, o options, r *glanceRow) error {
	viewer, err := s.identity(identity.Viewer, "viewer")
	if err != nil {
		return err
	}
	scrape, scrapeErr := s.fetcher(ctx, viewer, "serving metrics", "/metrics",
		fmt.Sprintf("fermata_clusters{state=\"running\"} %d\n", o.clusters))
	overview, pageErr := s.fetcher(ctx, viewer, "serving the web page", "/", fmt.Sprintf("Clusters<dd>%d\n", o.clusters))
	if err := errors.Join(scrapeErr, pageErr, s.populate(ctx, o.clusters, r.Nodes)); err != nil {
		return err
	}
	s.note("%d clusters run on %d nodes", o.clusters, s.nodes)
	if !o.quick { // until the heartbeats have nothing new to tell
		err = wait.For(ctx, 2*idleFor)
	}
	timed := func(into *result.Sample, do func() error) error {
		begun := time.Now()
		err := do()
		*into = append(*into, result.Milliseconds(time.Since(begun)))
		return err
	}
	for i := 0; i < o.n && err == nil; i++ {
		err = errors.Join(
			timed(&r.CommitMS, func() error { return s.commit(ctx, name) }),
			timed(&r.ScrapeMS, scrape), timed(&r.OverviewMS, overview),
			timed(&r.SmallCommitMS, func() error { return s.commit(ctx, smallName(1)) }))
	}
	return err
}

// fetcher returns a function that fetches a path from the listener whose address follows a message in the
// coordinator's log. It fails unless the answer contains want.
func (s *site) fetcher(ctx context.Context, id *identity.Identity, message, path, want string) (func() error, error) {
	var match [][]byte
	err := labrun.Poll(ctx, budget, message, func() (bool, error) {
		log, err := os.ReadFile(s.path("log"))
		match = regexp.MustCompile(message + `.*(127\.0\.0\.1:\d+)\D`).FindSubmatch(log)
		return match != nil, err
	})
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+string(match[1])+path, nil)
	if err != nil {
		return nil, err
	}
	req.Host = identity.RoleCoordinator.HostName()
	transport := &http.Transport{TLSClientConfig: id.Client(identity.RoleCoordinator, ""), DisableKeepAlives: true}
	return func() error {
		reply, err := transport.RoundTrip(req)
		if err != nil {
			return err
		}
		body, err := io.ReadAll(reply.Body)
		if err == nil && !bytes.Contains(body, []byte(want)) {
			err = fmt.Errorf("%s: %s, without %q", req.URL, reply.Status, want)
		}
		return errors.Join(err, reply.Body.Close())
	}, nil
}
