package main

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"fermata/coordinator/etcdembed/etcdtest"
	"fermata/internal/machinetest"
	"fermata/protocol/wait/waittest"
)

// The coordinator is a process of its own, because Go reads the proxy variables only once.
func TestCoordinator_ReachesEtcdWithoutTheWebProxy(t *testing.T) {
	// Linux connects 0.0.0.0 to loopback, but Go does not exempt it from the proxy.
	etcd := strings.Replace(etcdtest.Client(t).Endpoints()[0], "127.0.0.1", "0.0.0.0", 1)
	head, listen := machineDir(t.TempDir()), machinetest.Address(t)
	succeeds(t, nil, "repo", "create", head.file("repo"))
	settings := fmt.Appendf(nil, "{listen: [%q], plaintext: true, repository: %q, etcd: {endpoints: [%q]}}",
		listen, head.file("repo"), etcd)
	if err := os.WriteFile(head.file("coordinator.yaml"), settings, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("HTTPS_PROXY", "http://"+machinetest.Address(t)) // nobody listens there
	t.Setenv("NO_PROXY", "")
	t.Setenv("no_proxy", "")
	head.start(t, "coordinator", "this coordinator leads")
	waittest.Until(t, time.Minute, "a leader", func() bool {
		return fermata(t, nil, "node", "list", "--coordinator", listen, "--plaintext").status == 0
	})
}
