package setup

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/config"
)

// headWithEtcd sets up a head node at 192.0.2.1 that can have standbys.
func headWithEtcd(t *testing.T) head {
	t.Helper()
	h := newHead(t)
	h.address, h.etcd = "192.0.2.1", etcd{endpoints: []string{"https://etcd1:2379"}}
	must(h.create(t.Context()))(t)
	return h
}

func TestBundle_KeepsTheHeadsOwnSettingsFromOthers(t *testing.T) {
	h := headWithEtcd(t)
	for name, added := range map[string]string{
		agentYAML: "metrics: {listen: '192.0.2.1:7491', pprof: true}\nforward_address: 192.0.2.1\nagent_mib: 1G\n" +
			"tier: {dir: /t, size_mib: 16, failure_group: rack1}\ntraces: {endpoint: 'https://o:1', ca: /no/ca.crt}\n",
		coordinatorYAML: "web: {listen: 'head:7480'}\nmetrics: {listen: '127.0.0.1:7490'}\n",
	} {
		const begin = "coordinators: ["
		text := strings.Replace(contents(t, h.dir)[name], begin, begin+"unix:/c, localhost:7410, ", 1)
		check(t, os.WriteFile(filepath.Join(h.dir, name), []byte(text+added), 0o644))
	}
	j := joiner{dir: t.TempDir(), network: h.network}
	joined := must(j.join(bundleOf(t, bundler{dir: h.dir, standby: true, address: "192.0.2.2"}, "head2")))(t)
	if !strings.Contains(strings.Join(joined.Warnings, "\n"), "lacks /no/ca.crt of traces.ca") {
		t.Errorf("warnings %q", joined.Warnings)
	}
	a := agentIn(t, j.dir)
	if a.Metrics != (config.Metrics{Listen: "192.0.2.2:7491", Pprof: true}) || a.ForwardAddress != "192.0.2.2" ||
		a.Tier != (config.Tier{Dir: "/t", SizeMiB: 16}) || a.AgentMiB != 0 ||
		!slices.Equal(a.Coordinators, []string{"192.0.2.1:7410", "192.0.2.2:7410"}) {
		t.Errorf("%+v", a)
	}
	var c config.Coordinator
	check(t, config.Read(filepath.Join(j.dir, coordinatorYAML), &c))
	if c.Web.Listen != "192.0.2.2:7480" || c.Metrics.Listen != "127.0.0.1:7490" {
		t.Errorf("%+v", c)
	}

	b := bundler{dir: h.dir, out: t.TempDir(), network: h.network}
	said := strings.Join(must(b.create(t.Context(), []string{"n[2-3]"}))(t).Warnings, "\n")
	for _, want := range []string{
		"metrics.listen is not 192.0.2.1:7491, but on all addresses", "tier.failure_group, agent_mib, forward_address;",
		"lack the coordinators unix:/c, localhost:7410,",
	} {
		if strings.Count(said, want) != 1 {
			t.Errorf("want %q once:\n%s", want, said)
		}
	}
}

func TestTransfer_Translate(t *testing.T) {
	for _, c := range []struct{ node, key, value, want string }{
		{"n2", "metrics.listen", "head:7491", "0.0.0.0:7491"},
		{"2001:db8::2", "metrics.listen", "head:7491", "[2001:db8::2]:7491"},
		{"192.0.2.2", "metrics.listen", ":7491", ":7491"},
		{"192.0.2.2", "metrics.listen", "[::]:7491", "[::]:7491"},
		{"192.0.2.2", "web.listen", "localhost:7480", "localhost:7480"},
		{"127.0.0.2", "metrics.listen", "127.0.0.1:7491", "127.0.0.2:7491"},
		{"n2", "forward_address", "0.0.0.0", "0.0.0.0"},
		{"192.0.2.2", "forward_address", "127.0.0.9", "127.0.0.9"},
		{"192.0.2.2", "forward_address", "198.51.100.1", ""},
	} {
		if got := (transfer{head: "192.0.2.1", node: c.node}).translate(c.key, c.value); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestJoin_WarnsOfTheTracesCAThatItHasNotWritten(t *testing.T) {
	h := headWithEtcd(t)
	for name, ca := range map[string]string{agentYAML: "/etc/fermata/ca.crt", coordinatorYAML: "/no/ca.crt"} {
		text := contents(t, h.dir)[name] + "traces: {endpoint: 'https://o:1', ca: " + ca + "}\n"
		check(t, os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o644))
	}
	j := joiner{dir: t.TempDir(), network: h.network}
	joined := must(j.join(bundleOf(t, bundler{dir: h.dir, standby: true, address: "192.0.2.2"}, "head2")))(t)
	said := strings.Join(joined.Warnings, "\n")
	if strings.Count(said, "traces.ca") != 1 || !strings.Contains(said, "/no/ca.crt of traces.ca in coordinator.yaml") {
		t.Errorf("warnings %q", joined.Warnings)
	}
}
