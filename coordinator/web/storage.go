package web

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/bits"
	"net/url"
	"slices"
	"time"

	"fermata/coordinator/archive"
	"fermata/protocol/api"
)

// usage sums up stable checkpoints.
type usage struct {
	Cluster               string
	Checkpoints           int
	RawBytes, StoredBytes uint64
	NewestUnixNS          int64
}

func (u usage) with(c *api.Checkpoint) usage {
	return usage{
		c.Cluster, u.Checkpoints + 1, u.RawBytes + c.RawBytes, u.StoredBytes + c.StoredBytes,
		max(u.NewestUnixNS, c.CreatedUnixNs),
	}
}

// The size of the chart in its own units, as in the template.
const chartWidth, chartHeight = 1000, 200

// growth returns the path of a staircase that rises by what each checkpoint has stored, from the oldest until end. It
// has at most one step for each unit of width.
func growth(oldestFirst []*api.Checkpoint, topBytes uint64, end int64) string {
	begin := oldestFirst[0].CreatedUnixNs
	x := func(i int) int {
		return int(chartWidth * float64(oldestFirst[i].CreatedUnixNs-begin) / float64(max(end-begin, 1)))
	}
	path, sum := fmt.Appendf(nil, "M0 %d", chartHeight), uint64(0)
	for i, c := range oldestFirst {
		if sum += c.StoredBytes; i+1 == len(oldestFirst) || x(i+1) != x(i) {
			path = fmt.Appendf(path, "H%dV%.0f", x(i), chartHeight*(1-float64(sum)/float64(max(topBytes, 1))))
		}
	}
	return fmt.Sprintf("%sH%d", path, chartWidth)
}

type storagePage struct {
	Cluster             string // empty: all
	PackBytes           uint64
	TopBytes, HalfBytes uint64         // on the axis of the chart
	Space               *archive.Space // nil: unknown
	Total               usage
	Clusters            listing[usage]
	Path                string
	BeginNS, EndNS      int64
}

// storage reads all manifests and the length of all packs, so browsers do not fetch it again by themselves.
func (s Site) storage(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	p := storagePage{Cluster: form.Get("cluster")}
	list, err := s.Operator.ListCheckpoints(ctx, &api.ListCheckpointsRequest{Cluster: p.Cluster})
	if err != nil {
		return nil, err
	}
	size, err := s.Archive.Size(ctx)
	if err != nil {
		return nil, err
	}
	once, answered := context.WithCancel(ctx)
	defer answered()
	s.Archive.WatchSpace(once, time.Hour, func(space *archive.Space) {
		p.Space = space
		answered()
	})
	stable := slices.DeleteFunc(list.GetCheckpoints(), func(c *api.Checkpoint) bool {
		return c.Level == api.LevelTransient || c.CreatedUnixNs == 0 // a damaged manifest has no time
	})
	slices.SortFunc(stable, func(a, b *api.Checkpoint) int { return cmp.Compare(a.CreatedUnixNs, b.CreatedUnixNs) })
	clusters := map[string]usage{}
	for _, c := range stable {
		p.Total, clusters[c.Cluster] = p.Total.with(c), clusters[c.Cluster].with(c)
	}
	p.TopBytes = 1 << bits.Len64(p.Total.StoredBytes)
	p.PackBytes, p.HalfBytes = uint64(size.Bytes), p.TopBytes/2
	p.Clusters = paged(slices.SortedFunc(maps.Values(clusters), func(a, b usage) int {
		return cmp.Or(cmp.Compare(b.StoredBytes, a.StoredBytes), cmp.Compare(a.Cluster, b.Cluster))
	}), form, "from")
	if len(stable) > 0 {
		p.BeginNS, p.EndNS = stable[0].CreatedUnixNs, max(s.Now.UnixNano(), p.Total.NewestUnixNS)
		p.Path = growth(stable, p.TopBytes, p.EndNS)
	}
	return render(s, "storage", "Storage", p)
}
