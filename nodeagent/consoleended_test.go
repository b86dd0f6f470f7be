package nodeagent

import (
	"encoding/json"
	"errors"
	"os"
	"testing"

	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

func TestConsole_OfAGuestThatEndedWhileNoAgentRan(t *testing.T) {
	b := newRig(t, 0)
	a := b.agent
	gone, err := json.Marshal(qemu.State{Version: 1, PID: 1, BootID: "an earlier one"})
	if err := errors.Join(err, a.host.Journal.PutGuest(journal.Guest{
		Cluster: "c", Name: "g", Spec: json.RawMessage(`{"name":"g"}`), Machine: gone, Created: true,
	}), b.cluster.EndRounds(t.Context()), a.keeper.Recover(t.Context())); err != nil {
		t.Fatal(err)
	}
	read := func(follow bool) (text string, _ error) {
		req := &api.ConsoleRequest{Cluster: "c", Guest: "g", Follow: follow}
		err := a.ReadConsole(t.Context(), req, func(c *api.ConsoleChunk) error {
			text += string(c.GetData())
			return nil
		})
		return text, err
	}
	if _, err := read(false); fault.ClassOf(err) != fault.NotFound {
		t.Errorf("without a log: %v, want that it is not found", err)
	}
	const last = "fermata-exit 1\n"
	dir := a.host.Cluster("c").Lost()[0].Dir
	err = errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(qemu.OutputPaths(dir)[0], []byte(last), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	for _, follow := range []bool{false, true} {
		if text, err := read(follow); err != nil || text != last {
			t.Errorf("follow %t: %q and %v, want %q", follow, text, err, last)
		}
	}
}
