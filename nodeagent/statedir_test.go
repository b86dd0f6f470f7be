package nodeagent

import (
	"net"
	"os"
	"testing"

	"fermata/nodeagent/guest"
	"fermata/protocol/fault"
)

func TestServer_CreatesNoGuestInAnEmptyMountPoint(t *testing.T) {
	dir := t.TempDir()
	s := &nodeServer{agent: &Agent{host: &guest.Host{}}}
	s.agent.host.StateDir = dir
	for _, err := range []error{s.CheckGuests(nil, nil), s.CreateGuests(nil, nil)} {
		if left, _ := os.ReadDir(dir); fault.ClassOf(err) != fault.Unavailable || len(left) > 0 {
			t.Errorf("error %v, files %v; want class %s and none", err, left, fault.Unavailable)
		}
	}
}

func TestRun_BeginsNoJournalInAnEmptyMountPoint(t *testing.T) {
	plane, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = plane.Close() }()
	a := &Agent{cfg: Config{StateDir: t.TempDir(), FabricListen: plane.Addr().String()}}
	err = a.Run(t.Context())
	if left, _ := os.ReadDir(a.cfg.StateDir); fault.ClassOf(err) != fault.Unavailable || len(left) > 0 {
		t.Errorf("error %v, files %v; want class %s and none", err, left, fault.Unavailable)
	}
}
