package identity

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/connectivity"

	"fermata/protocol/api"
	"fermata/protocol/wait/waittest"
)

func signed(t *testing.T, ca string, entries ...Revocation) Revocations {
	t.Helper()
	list, err := SignRevocations(ca, entries)
	if err != nil {
		t.Fatal(err)
	}
	return list
}

func entryOf(id *Identity) Revocation {
	return Certificate{Peer: id.Peer(), cert: id.Leaf()}.Revocation(time.Now())
}

func teach(t *testing.T, id *Identity, list Revocations) {
	t.Helper()
	if err := id.Learn(list.Bytes()); err != nil {
		t.Fatal(err)
	}
}

func TestViewer_OnlyReads(t *testing.T) {
	services := api.File_fermata_proto.Services()
	for s := range services.Len() {
		service := services.Get(s)
		for m := range service.Methods().Len() {
			name := string(service.Methods().Get(m).Name())
			reads := strings.HasPrefix(name, "List") || strings.HasPrefix(name, "Get") ||
				name == "ReadHistory" || name == "Console" || name == "Screenshot" || name == "Browse"
			err := ServiceRules().Allow(Peer{Role: Viewer, Name: "v"}, "/"+string(service.FullName())+"/"+name)
			if want := reads && service.Name() == "Operator"; want != (err == nil) {
				t.Errorf("%s.%s: %v", service.Name(), name, err)
			}
		}
	}
}

func TestMetrics_MakesNoCall(t *testing.T) {
	scraper := issued(t, authority(t), RoleMetrics, "prometheus").Peer()
	services := api.File_fermata_proto.Services()
	for s := range services.Len() {
		service := services.Get(s)
		for m := range service.Methods().Len() {
			method := "/" + string(service.FullName()) + "/" + string(service.Methods().Get(m).Name())
			wantError(t, ServiceRules().Allow(scraper, method), "metrics prometheus may not call")
		}
	}
}

func TestRevocation_EndsOpenConnectionsAtBothEnds(t *testing.T) {
	t.Parallel()
	ca := authority(t)
	server, lost, kept := issued(t, ca, RoleCoordinator, "c"), issued(t, ca, Viewer, "v"), issued(t, ca, Viewer, "w")
	addr := serve(t, server, "tcp", "127.0.0.1:0")
	for _, c := range []struct{ client, learns, revoked *Identity }{{lost, server, lost}, {kept, kept, server}} {
		conn := dial(t, addr, c.client.DialOption(RoleCoordinator, ""))
		if err := console(t, conn); err != nil {
			t.Fatal(err)
		}
		// gRPC lets calls use a connection just before it shows that state.
		waittest.Until(t, callTimeout, "the state ready", func() bool { return conn.GetState() == connectivity.Ready })
		teach(t, c.learns, signed(t, ca, entryOf(c.revoked)))
		conn.WaitForStateChange(t.Context(), connectivity.Ready)
		want := "the certificate of " + c.revoked.Peer().String() + " is revoked"
		wantError(t, listClusters(t, conn), want)
		wantError(t, console(t, conn), want)
	}
}

func TestRevocation_OfAHolderSparesLaterCertificatesAndOtherRoles(t *testing.T) {
	ca := authority(t)
	agent, namesake := issued(t, ca, RoleAgent, "n1"), issued(t, ca, RoleCoordinator, "n1")
	if err := signed(t, ca, Certificate{Peer: agent.Peer(), cert: agent.Leaf()}.Predecessors()).
		Check(agent.Leaf()); err != nil {
		t.Error(err)
	}
	list := signed(t, ca, Revocation{Holder: agent.Peer(), At: time.Now()})
	if err := list.Check(namesake.Leaf()); err != nil {
		t.Error(err)
	}
	wantError(t, list.Check(namesake.Leaf(), agent.Leaf()), "agent n1 is revoked")
}

func TestLearn_NeverForgetsAndTrustsOnlyItsAuthority(t *testing.T) {
	ca := authority(t)
	id, a, b := issued(t, ca, RoleAgent, "n1"), issued(t, ca, Viewer, "a"), issued(t, ca, Viewer, "b")
	teach(t, id, signed(t, ca, entryOf(a)))
	wantError(t, id.Learn(signed(t, ca, entryOf(b)).Bytes()), "lacks entries")
	wantError(t, id.Learn(signed(t, authority(t), entryOf(a), entryOf(b)).Bytes()), "another authority")
	wantError(t, id.Learn(make([]byte, maxListBytes+1)), "more than")

	path := filepath.Join(ca, RevocationsFile)
	if err := signed(t, ca, entryOf(a), entryOf(b), entryOf(a)).Write(path); err != nil {
		t.Fatal(err)
	}
	id.Status()
	teach(t, id, signed(t, ca, entryOf(a)))
	if err := os.WriteFile(path, []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	if w := id.Status().Warnings; len(w) != 1 || !strings.Contains(w[0], path) || id.Revocations().Len() != 2 {
		t.Errorf("warnings %q, entries %v", w, id.Revocations().Entries())
	}
	wantError(t, id.CheckRevoked(b.Leaf()), "viewer b is revoked")
}
