package member

import (
	"errors"
	"os"
	"os/exec"
	"testing"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/protocol/mustrun"
	"fermata/vmm/descriptor"
	"fermata/vmm/qemu"
)

// tapMachine is a machine with one card.
type tapMachine struct {
	guest.Machine
	tap *os.File
}

func (m tapMachine) TAPFiles(string) ([]*os.File, error) {
	tap, err := descriptor.CopyFile(m.tap)
	return []*os.File{tap}, err
}

// bridgedGuest makes a guest's card as an agent does, in a namespace of its own. Then it runs a script there.
func bridgedGuest(t *testing.T, script string) *guest.Guest {
	space, err := kernelnet.NewSpace()
	if err != nil {
		t.Fatal(err)
	}
	var cards []qemu.NIC
	t.Cleanup(func() { _ = errors.Join(wire.CloseCards(cards), space.Close()) })
	host := guest.NewHost(guest.Config{Node: "n1"})
	host.Load(map[string]journal.Cluster{"c": {Name: "c"}})
	w := &wire.Wire{Config: wire.Config{Host: host, Bridges: map[string]string{"san": "br0"}}}
	g := &guest.Guest{Cluster: "c", Spec: &api.GuestSpec{Nics: []*api.NICSpec{{Name: "nic0", Bridge: "san"}}}}
	shell := func(script string) error { return exec.CommandContext(t.Context(), "sh", "-ec", script).Run() }
	err = space.Do(func() (err error) {
		if err := shell("ip link add br0 up type bridge"); err != nil {
			return err
		}
		cards, err = w.MakeCardsFor(g, qemu.Config{})
		return errors.Join(err, shell(script))
	})
	if err != nil {
		t.Fatal(err)
	}
	g.Machine = tapMachine{tap: cards[0].File}
	return g
}

func TestSluices_WarnOnceOfATapThatWasNotReady(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS)
	for name, c := range map[string]struct {
		script string
		want   error
	}{
		"as the agent makes it": {"", nil},
		"with a longer queue":   {"ip link set fermata0 txqueuelen 10000", nil},
		"with a short queue":    {"ip link set fermata0 txqueuelen 1000", errLateSluice},
		"without the qdisc":     {"tc qdisc del dev fermata0 clsact", errLateSluice},
	} {
		t.Run(name, func(t *testing.T) {
			g, all := bridgedGuest(t, c.script), sluices{}
			defer all.close()
			for round, want := range []error{c.want, nil} {
				if own, err := all.of(g); len(own) != 1 || !errors.Is(err, want) {
					t.Errorf("round %d has %d sluices and the error %v; want one and %v", round, len(own), err, want)
				}
			}
		})
	}
}
