package web

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/identity"
)

// viewer has no parts, so a request that gets as far as using one panics.
var viewer = Site{May: func(method string) error {
	return identity.ServiceRules().Allow(identity.Peer{Role: identity.Viewer, Name: "v"}, method)
}}

func TestBrowse_RefusesEveryActionToAViewer(t *testing.T) {
	for page := range actions {
		reply, err := viewer.Browse(t.Context(), &api.BrowseRequest{Page: page, Post: true, Form: []byte("id=c@2")})
		if err != nil || reply.GetStatus() != http.StatusForbidden {
			t.Errorf("%s: status %d, %v", page, reply.GetStatus(), err)
		}
	}
}

func TestConsole_StaysText(t *testing.T) {
	output := printed([]byte("\x1b[31m</pre><script>\x1b[0m\r\n 10%\r100%\nab\bc\u202e\xff"))
	reply, err := render(viewer, "console", "", consolePage{Text: output})
	const want = "&lt;/pre&gt;&lt;script&gt;\n100%\nac\ufffd</pre>"
	if err != nil || !strings.Contains(string(reply.GetBody()), want) {
		t.Errorf("got %v and %s, want %q in it", err, reply.GetBody(), want)
	}
}

func TestRestarted_ShowsWarnings(t *testing.T) {
	reply, err := viewer.restarted("c", &api.RestartReport{NotEnded: []string{"n2 <is> lost"}})
	if err != nil || !strings.Contains(string(reply.GetBody()), "may still run: n2 &lt;is&gt; lost") {
		t.Errorf("got %v and %s", err, reply.GetBody())
	}
}

func TestTree_FollowsRollbacksAndBranches(t *testing.T) {
	at := func(epoch, since uint64, origin string) *api.Checkpoint {
		return &api.Checkpoint{Id: fmt.Sprint("c@", epoch), Epoch: epoch, Since: since, Origin: origin}
	}
	twigs := checkpointTwigs(store.Cluster{Name: "c", Since: 20, Lineage: store.Lineage{Origin: 5}}, []*api.Checkpoint{
		at(1, 0, ""), at(2, 0, ""), // of an earlier version
		at(4, 3, ""), at(5, 3, ""), at(7, 6, "c@4"), at(9, 6, "c@4"),
		at(11, 10, "c@8"), // whose origin is deleted
		at(21, 0, ""),     // transient
	})
	twigs = withBranch(twigs, clusterRow{}, "c@7")
	got := map[uint64]uint64{}
	for child, parent := range parents(twigs) {
		if parent != nil {
			got[child.Checkpoint.GetEpoch()] = parent.Checkpoint.GetEpoch()
		}
	}
	if diff := cmp.Diff(map[uint64]uint64{5: 4, 7: 4, 9: 7, 21: 5, 0: 7}, got); diff != "" {
		t.Error(diff)
	}

	many := []*api.Checkpoint{at(2, 1, "")}
	for epoch := uint64(3); epoch < 2000; epoch += 2 {
		many = append(many, at(epoch+1, epoch, "c@2"))
	}
	if width := draw(checkpointTwigs(store.Cluster{}, many)); width != 2*laneWidth {
		t.Errorf("rollbacks to one checkpoint take %d lanes, want 2", width/laneWidth)
	}
}

func TestBars_ShareOneAxis(t *testing.T) {
	all, axis := bars([]*api.GuestReport{
		{Name: "off"},
		{Name: "early", StoppedUnixNs: 1_040_000, DrainUs: 20, StopUs: 20, ResumeUs: 10, PauseUs: 30},
		{Name: "late", StoppedUnixNs: 1_120_000, StopUs: 20, DevicesUs: 80, PauseUs: 100},
	})
	var got string
	for _, b := range all {
		got += " " + b.Name
		for _, s := range b.Segments {
			got += fmt.Sprintf(" %.0f+%.0f", s.X, s.Width)
		}
	}
	if want := " late 50+10 60+40 early 0+10 10+10 20+5 off"; got != want || axis != 200 {
		t.Errorf("got%s on %d µs, want%s on 200", got, axis, want)
	}
}

func TestGrowth_MergesCloseSteps(t *testing.T) {
	got := growth([]*api.Checkpoint{
		{StoredBytes: 2}, {CreatedUnixNs: 5000, StoredBytes: 1}, {CreatedUnixNs: 5001, StoredBytes: 1},
	}, 4, 10000)
	if want := "M0 200H0V100H500V0H1000"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestFiltered_ReachesEveryRow(t *testing.T) {
	for from, want := range map[string]string{
		"x":   "1-50  ?filter=ODD&from=50",
		"-70": "1-50  ?filter=ODD&from=50",
		"50":  "51-100 ?filter=ODD&from=0 ?filter=ODD&from=100",
		"999": "101-120 ?filter=ODD&from=50 ",
	} {
		rows := strings.Fields(strings.Repeat("odd even ", 120))
		l := filtered(rows, url.Values{"filter": {"ODD"}, "from": {from}}, strings.Fields)
		if got := fmt.Sprintf("%d-%d %s %s", l.First, l.Last, l.Previous, l.Next); got != want {
			t.Errorf("from %s: got %q, want %q", from, got, want)
		}
	}
}
