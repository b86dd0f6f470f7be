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
  - {name: c, memory: 64MiB, disks: [{name: cd, image: iso, cdrom: true}, {name: data, size: 8MiB, quota: 1GiB}]}
  - {name: b, memory: 64MiB, disks: [{name: root, image: debian}], cloud_init: {user: alice}}
`
	read := func(text string) *spec.Spec {
		s, _, err := spec.Sent([]byte(text))
		must(t, err)
		return s
	}
	encoded, err := read(saved).Encode()
	must(t, err)
	stored, err := spec.Stored("sim", encoded)
	must(t, err)
	for _, c := range []struct {
		from, to string
		want     []string
	}{
		{"10m", "20m", nil}, {"/k", "/k2", []string{"kernel"}}, {"/i", "/i2", []string{"initrd"}},
		{"n=100", "n=200", []string{"cmdline"}}, {"debian", "rocky", []string{"disks"}},
		{"alice", "bob", []string{"cloud_init"}}, {"8MiB", "1GiB", []string{"disks"}},
		{"debian", "debian, read_only: true", []string{"disks"}},
	} {
		if got := bootChanges(read(strings.Replace(saved, c.from, c.to, 1)), stored); !slices.Equal(got, c.want) {
			t.Errorf("%s instead of %s changes %q, want %q", c.to, c.from, got, c.want)
		}
	}
}
