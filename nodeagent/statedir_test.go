package nodeagent

import (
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
