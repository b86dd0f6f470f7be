package main

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

const source = "../.."

// TestLong_Site is the short form of "make demo-site". It takes about 10 minutes.
func TestLong_Site(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.Site, mustrun.GuestImage)
	o := options{source: source, kernels: []string{"6.1"}, short: true}
	if _, err := perform(t.Context(), o, t.Output()); err != nil {
		t.Fatal(err)
	}
}

// TestLong_Reboot reboots a node, and then the head, under a cluster that spans both. It takes about 14 minutes.
func TestLong_Reboot(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.Site, mustrun.GuestImage)
	o := options{source: source, kernels: []string{"6.1", "6.1"}, reboot: true}
	if _, err := perform(t.Context(), o, t.Output()); err != nil {
		t.Fatal(err)
	}
}

// TestLong_RootlessKVM runs a job on two machines without an installation. It takes about 14 minutes.
func TestLong_RootlessKVM(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.Site, mustrun.GuestImage)
	o := options{source: source, kernels: []string{"6.1", "6.1"}, rootless: true}
	if _, err := perform(t.Context(), o, t.Output()); err != nil {
		t.Fatal(err)
	}
}

// TestLong_Vhost cuts busy cards under vhost-net, on a bridge and with the transport kernel. It takes about 6 minutes.
func TestLong_Vhost(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.Site, mustrun.GuestImage)
	o := options{source: source, kernels: []string{"6.1"}, seed: 1, with: "busy,kernel-net"}
	o.walk, o.moves = 4, "checkpoint,rollback,move,bridged"
	if _, err := perform(t.Context(), o, t.Output()); err != nil {
		t.Fatal(err)
	}
}

// TestManual_EveryCommandIsRun finds commands in docs/install.md that no run would try.
func TestManual_EveryCommandIsRun(t *testing.T) {
	m, err := readManual(source)
	if err != nil {
		t.Fatal(err)
	}
	all, err := codeBlocks(filepath.Join(source, "docs", "install.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, code := range all {
		run := slices.ContainsFunc(blocks, func(b block) bool { return m[b] == code })
		if !run && !strings.HasPrefix(code, "dnf ") { // the machines run Debian
			t.Errorf("no step runs this block of docs/install.md:\n%s", code)
		}
	}
}
