package trials

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"fermata/experiments/labrun"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/mustrun"
)

// authority is a copy of the lab's. The daemons do not see the list in it, as on a real site.
type authority struct {
	*rig
	dir string
}

// as returns a command line with the certificate of a holder.
func (a authority) as(holder string, args ...string) []string {
	prefix := filepath.Join(a.dir, holder)
	return append(args, "--cert", prefix+".crt", "--key", prefix+".key")
}

func (a authority) revoke(args ...string) []string {
	return append([]string{"certs", "revoke", "--yes", "--dir", a.dir}, args...)
}

// fetch asks the metrics listener of a daemon. It returns "" after a refusal.
func (a authority) fetch(holder string, role identity.Role, daemon labrun.Host, path string) string {
	out, _ := a.Scrape(a.Context(), filepath.Join(a.dir, holder), role, daemon, path)
	return string(out)
}

// awaitEnforced waits until each daemon has a list with so many entries, and checks that it refuses the lab's viewer.
func (a authority) awaitEnforced(entries int) {
	a.Helper()
	coordinators, err := a.Coordinators(a.Context())
	a.check(err)
	node, err := a.Node("n1")
	a.check(err)
	for _, daemon := range append(coordinators, node) {
		role := identity.RoleCoordinator
		if daemon.PID == node.PID {
			role = identity.RoleAgent
		}
		a.until("the list at "+daemon.IP.String(), func() bool {
			return strings.Contains(a.fetch("kept", role, daemon, "/metrics"), fmt.Sprintln("fermata_revocations", entries))
		})
		if a.fetch("viewer", role, daemon, "/metrics")+a.fetch("kept", role, daemon, "/debug/pprof/") != "" {
			a.Errorf("%s gives metrics to a revoked viewer, or profiles to a viewer", daemon.IP)
		}
	}
}

// refusesLink reports whether the data plane refuses the first certificate of the lab's agent.
func (a authority) refusesLink() bool {
	node, err := a.Node("n1")
	a.check(err)
	_, err = a.Curl(a.Context(), a.as("n1", "--insecure", "--max-time", "5", "https://"+node.IP.String()+":7421")...)
	return err != nil && strings.Contains(err.Error(), "bad certificate")
}

// followEvents returns when the lab's viewer has an open call. end waits until that has ended.
func (a authority) followEvents() (end func()) {
	id, err := identity.Load(a.dir+"/viewer.crt", a.dir+"/viewer.key", a.dir+"/ca.crt")
	a.check(err)
	sockets, err := filepath.Glob(a.Dir + "/coordinator*.sock")
	a.check(err)
	for _, socket := range sockets {
		conn, err := grpc.NewClient("unix:"+socket, id.DialOption(identity.RoleCoordinator, ""))
		a.check(err)
		a.Cleanup(func() { a.check(conn.Close()) })
		events, err := api.NewOperatorClient(conn).ReadHistory(a.Context(), &api.ReadHistoryRequest{Follow: true})
		if err == nil {
			_, err = events.Recv()
		}
		if err != nil {
			continue // a standby
		}
		ended := make(chan error, 1)
		go func() {
			for err == nil {
				_, err = events.Recv()
			}
			ended <- err
		}()
		return func() { a.until("the open call to end", func() bool { return len(ended) > 0 }) }
	}
	a.Fatal("no coordinator shows the history to a viewer")
	return nil
}

// TestLong_Certificates_OfViewersAndRevokedOnes takes about 1 minute.
func TestLong_Certificates_OfViewersAndRevokedOnes(t *testing.T) {
	mustrun.Need(t, mustrun.Etcd, mustrun.Prometheus)
	r := newWaitingRig(t, 1, "--metrics", "--coordinators", "2")
	r.start()
	a := authority{r, t.TempDir()}
	r.check(os.CopyFS(a.dir, os.DirFS(r.Dir+"/certs")))

	r.must(nil, "cluster", "create", "-f", r.spec(nil))
	for holder, sees := range map[string]bool{"operator": true, "viewer": false} {
		var shown struct {
			Spec string `json:"spec_yaml"`
		}
		r.must(&shown, a.as(holder, "cluster", "show", r.cluster, "-o", "json")...)
		if strings.Contains(shown.Spec, "cmdline") != sees {
			t.Errorf("the %s gets the specification %q", holder, shown.Spec)
		}
	}
	r.refused(fault.Denied, []string{"only role operator"}, a.as("viewer", "cluster", "start", r.cluster)...)
	r.refused(fault.Denied, []string{"only role operator"}, a.as("viewer", a.revoke(a.dir+"/n1.crt")...)...)
	r.refused(fault.Invalid, []string{"this command", "--earlier"}, a.revoke(a.dir+"/operator.crt")...)
	r.refused(fault.Invalid, []string{"the leader"}, a.revoke(a.dir+"/coordinator.crt")...)
	r.refused(fault.Invalid, []string{"authority"}, a.revoke(a.dir+"/ca.crt")...)

	end := a.followEvents()
	r.must(nil, a.revoke("--role", "viewer", "--name", "viewer")...)
	r.must(nil, "certs", "issue", "--dir", a.dir, "--role", "viewer", "--name", "viewer", "--out", a.dir+"/kept")
	r.refused(fault.Denied, []string{"viewer viewer is revoked"}, a.as("viewer", "cluster", "list")...)
	end()

	if a.refusesLink() {
		t.Error("the data plane refuses a valid certificate")
	}

	// New keys for the daemons. The authority has lost its list, and must build on that of the coordinators.
	r.check(os.Remove(filepath.Join(a.dir, identity.RevocationsFile)))
	renewed := []string{r.Dir + "/certs/coordinator.crt", r.Dir + "/certs/n1.crt"}
	r.must(nil, append([]string{"certs", "renew", "--dir", a.dir}, renewed...)...)
	r.must(nil, a.revoke(append(renewed, "--earlier")...)...)
	a.awaitEnforced(3)
	r.until("the data plane to refuse links", a.refusesLink)
	r.refused(fault.Denied, []string{"agent n1 is revoked"}, a.as("n1", "node", "list")...)

	// Only the node's file is left.
	r.check(r.End())
	members, err := filepath.Glob(r.Dir + "/etcd*")
	if err != nil || len(members) == 0 {
		t.Fatal("no data of etcd: ", err)
	}
	for _, dir := range members {
		r.check(os.RemoveAll(dir))
	}
	r.start()
	a.awaitEnforced(3)

	r.must(nil, a.revoke("--offline", renewed[1])...)
	r.check(os.WriteFile(r.Dir+"/certs/ca.crl", []byte(r.contents(a.dir, "ca.crl")), 0o600))
	r.until("the coordinator to read the file", func() bool {
		var list struct{ Revoked []struct{ Name string } }
		r.must(&list, a.as("kept", "certs", "revoked", "-o", "json")...)
		return len(list.Revoked) == 4 && list.Revoked[3].Name == "n1"
	})
	r.until("the agent to lose its coordinator", func() bool {
		return strings.Contains(r.contents(r.Dir, "nodes", "n1", "agent.log"), `agent n1 is revoked"`)
	})
}
