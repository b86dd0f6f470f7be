package main

import (
	"strings"
	"testing"

	"fermata/experiments/printed"
)

func (r *rig) rebootsAMember(t *testing.T) {
	fermata := func(into any, args ...string) {
		t.Helper()
		must(t, r.lab.Command(t.Context(), t.Output(), into, args...))
	}
	inGuest := func(script string) string {
		t.Helper()
		var doc struct{ Guests []struct{ Stdout string } }
		fermata(&doc, "exec", cluster+"/g2", "-o", "json", "--", script)
		return doc.Guests[0].Stdout
	}
	const look = "cat /data/note /proc/sys/kernel/random/boot_id"
	fermata(nil, "rollback", cluster, "--from", r.repaired)
	fermata(nil, "cluster", "policy", "set", cluster, "--recovery", "auto")
	before := inGuest("echo unsynced >/data/note; " + look)
	fermata(nil, "checkpoint", cluster) // the next one is incremental

	fermata(nil, "reboot", cluster+"/g2")
	after := inGuest(look)
	if after == before || !strings.HasPrefix(after, "unsynced\n") {
		t.Errorf("the note and the boot ID were %q, and are %q", before, after)
	}

	var taken printed.Checkpoint
	fermata(&taken, "checkpoint", cluster, "--audit", "-o", "json")
	fermata(nil, "rollback", cluster, "--from", taken.ID)
	if now := inGuest(look); now != after {
		t.Errorf("the checkpoint after the reboot has %q, want %q", now, after)
	}
}
