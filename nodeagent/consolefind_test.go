package nodeagent

import (
	"os"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestConsole_IsThatOfTheIncarnationThatWasAskedFor(t *testing.T) {
	b := newRig(t, 1)
	b.noError(b.machines[0].Stop(t.Context()))
	b.noError(os.WriteFile(b.machines[0].ConsolePath(), []byte("one\ntwo\n"), 0o600))
	read := func(epoch uint64, saved bool) (text string, err error) {
		req := &api.ConsoleRequest{Cluster: "c", Guest: "g1", Epoch: epoch, Offset: 4, Saved: saved}
		err = b.agent.ReadConsole(t.Context(), req, func(c *api.ConsoleChunk) error {
			text += string(c.GetData())
			return nil
		})
		return text, err
	}
	want := func(when string) {
		t.Helper()
		for saved, want := range map[bool]string{false: "two\n", true: ""} {
			if text, err := read(1, saved); err != nil || text != want {
				t.Errorf("%s: %q and %v, want %q", when, text, err, want)
			}
			if text, err := read(2, saved); fault.ClassOf(err) != fault.NotFound {
				t.Errorf("%s: another incarnation has %q and %v", when, text, err)
			}
		}
	}
	want("while it runs")
	g := b.cluster.Guests()[0]
	g.Unwatch()
	b.cluster.SetAside(g)
	want("while it is being destroyed")
}
