package batch

import (
	"slices"
	"strings"
	"testing"

	"fermata/coordinator/spec"
)

func TestBootChanges_NameWhatARestartIgnores(t *testing.T) {
	const saved = `name: sim
policies: {checkpoint: {every: 10m}}
guests:
  - {name: a, memory: 64MiB, kernel: /k, initrd: /i, cmdline: n=100}
  - {name: b, memory: 64MiB, disks: [{name: root, image: debian}], cloud_init: {user: alice}}
`
	read := func(text string) *spec.Spec {
		s, _, err := spec.Sent([]byte(text))
		must(t, err)
		return s
	}
	for _, c := range []struct {
		from, to string
		want     []string
	}{
		{"10m", "20m", nil}, {"/k", "/k2", []string{"kernel"}}, {"/i", "/i2", []string{"initrd"}},
		{"n=100", "n=200", []string{"cmdline"}}, {"debian", "rocky", []string{"disks"}},
		{"alice", "bob", []string{"cloud_init"}},
	} {
		if got := bootChanges(read(strings.Replace(saved, c.from, c.to, 1)), read(saved)); !slices.Equal(got, c.want) {
			t.Errorf("%s instead of %s changes %q, want %q", c.to, c.from, got, c.want)
		}
	}
}
