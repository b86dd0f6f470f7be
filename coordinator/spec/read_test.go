package spec_test

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"fermata/coordinator/spec"
	"fermata/protocol/round"
)

func readTyped(dir, text string) (*spec.Spec, []string, error) {
	env := map[string]string{"HOME": "/home/u", "SCRATCH": "/scratch", "name": "not-this"}
	return spec.Read("f", []byte(text), spec.Origin{Dir: dir, Getenv: func(name string) string { return env[name] }})
}

func TestRead_TypedFormsGiveTheCanonicalSpecification(t *testing.T) {
	got, _, err := readTyped("/srv", "\ufeff"+strings.ReplaceAll(`---
name:~c~
defaults: {memory: 1.5g,~vcpus: 010, accel: TCG, guest_agent: Yes, node: "n[08-09]"}
guests:
~~- name: cn[001-002]
    kernel: $HOME/k
    disks: [{name: d, path: "${SCRATCH}/${name}.img", format: QCOW2, size: 4096M}]
policies: {guest_timeout: 1:30:00, checkpoint: {every: 10 min, mtbf: 30d}}
---
`, "~", "\u00a0"))
	if err != nil {
		t.Fatal(err)
	}
	want := decode(t, `
name: c
defaults:
  {memory: 1536MiB, vcpus: 10, accel: tcg, guest_agent: true, kernel: /home/u/k,
   disks: [{name: d, path: "/scratch/${name}.img", format: qcow2, size: 4GiB}]}
guests: [{name: cn001, node: n08}, {name: cn002, node: n09}]
policies: {guest_timeout: 1h30m, checkpoint: {every: 10m, mtbf: 720h}}
`)
	if diff := cmp.Diff(want, got, addresses, cmpopts.IgnoreFields(spec.Guest{}, "OpenMachine", "OpenCPU")); diff != "" {
		t.Error(diff)
	}
}

// Coordinators of earlier releases refuse aliases, so the canonical form must have none.
func TestRead_AliasesMeanWhatTheyStandFor(t *testing.T) {
	canonical := func(guests string) string {
		s, _, err := readTyped("/srv", "name: c\ndefaults: {memory: 1G, vcpus: 2}\nguests:"+guests)
		if err != nil {
			t.Fatal(err)
		}
		data, err := s.Encode()
		if err != nil {
			t.Fatal(err)
		}
		return string(data)
	}
	got := canonical(`
- &first {name: "a[1-2]", node: "n[1-2]", memory: 2G, kernel: &k k, cloud_init: true}
- {<<: *first, name: "b[1-2]", initrd: *k}`)
	want := canonical(`
- {name: "a[1-2]", node: "n[1-2]", memory: 2G, kernel: /srv/k, cloud_init: true}
- {name: "b[1-2]", node: "n[1-2]", memory: 2G, kernel: /srv/k, cloud_init: true, initrd: /srv/k}`)
	if diff := cmp.Diff(want, got, addresses); diff != "" {
		t.Error(diff)
	}
}

func TestRead_NamesTheCause(t *testing.T) {
	for guest, want := range map[string]string{
		`name: a, memory: 4096, kernel: /k`:                    "counts bytes; add a unit, as in 4096MiB",
		`name: a, memory: 4GB, kernel: /k`:                     "write 4GiB",
		`name: a, memory: 4G, kernel: $NONE/k`:                 `f:2: guests[0].kernel: "$NONE/k" has "$NONE"`,
		`name: a, memory: 4G, kernel: /k, node: "n[1-4]"`:      "names 4 nodes, but the number of guests is 1",
		`name: "A[1-2]", memory: 4G, kernel: /k`:               "is not a name",
		`name: "a[1-9999]", memory: 4G, kernel: /k`:            "more than 1024 names",
		`name: a[1-2], memory: 4G, kernel: /k`:                 "put it in quotes",
		`name: "a[1-2]", node: n, adopt: /srv/one-socket.sock`: "is not a name",
	} {
		if _, _, err := readTyped("/srv", "name: c\nguests: [{"+guest+"}]"); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", guest, err, want)
		}
	}
}

func TestRead_GoesUpFromTheTargetOfALink(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err == nil {
		err = os.MkdirAll(dir+"/store/v2", 0o700)
	}
	if err == nil {
		err = os.Symlink("store/v2", dir+"/current")
	}
	if err != nil {
		t.Fatal(err)
	}
	s, _, err := readTyped(dir+"/current", "name: c\nguests: [{name: a, memory: 1G, kernel: ../k, initrd: ~/i}]")
	if err != nil {
		t.Fatal(err)
	}
	if g := s.Guests[0]; g.Kernel != dir+"/store/k" || g.Initrd != "/home/u/i" {
		t.Errorf("kernel %s, initrd %s", g.Kernel, g.Initrd)
	}
}

func TestStored_KeepsWhatWasValid(t *testing.T) {
	const stored = "name: c\nguests: [{name: a, memory: 1GiB, kernel: /srv/$HOME/k}]\npolicies: {pause_budget: 40ms}"
	s, err := spec.Stored("c", []byte(stored))
	if err != nil {
		t.Fatal(err)
	}
	if s.Policies.PauseBudget != round.MinPauseBudget || s.Guests[0].Kernel != "/srv/$HOME/k" {
		t.Errorf("pause budget %s, kernel %s", s.Policies.PauseBudget, s.Guests[0].Kernel)
	}
	notices := spec.Notices("f", []byte(stored))
	if !strings.Contains(fmt.Sprint(notices), "f:3: pause_budget is raised") {
		t.Errorf("notices: %q", notices)
	}
}

// Allocated memory stands for the work, because it does not depend on the load of the machine.
func TestDecode_RefusesWithoutMultiplyingItsInput(t *testing.T) {
	var unknown, entries strings.Builder
	for i := range 1024 {
		fmt.Fprintf(&unknown, "k%d: 1, l%[1]d: 1, ", i)
		fmt.Fprintf(&entries, "{name: g%d}, ", i)
	}
	words := "[" + strings.Repeat(strings.Repeat("w", 4000)+", ", 16) + "]"
	for name, hooks := range map[string]string{
		"unknown keys": unknown.String(),
		"long words":   "before: " + words,
		"long value":   "on_failure: " + strings.Repeat("x", 500_000),
	} {
		file := "name: c\ndefaults: {memory: 1G, kernel: /k, guest_agent: true, hooks: {" + hooks + "}}\n" +
			"guests: [" + entries.String() + "]"
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := spec.Decode("f", []byte(file))
		runtime.ReadMemStats(&after)
		if used := (after.TotalAlloc - before.TotalAlloc) >> 20; err == nil || used > 50 {
			t.Errorf("%s: allocated %d MiB; error %.100v", name, used, err)
		}
	}
}

func TestRead_TakesNoURLForARelativePath(t *testing.T) {
	for _, url := range []string{"https://example.org/d.qcow2", "file:///srv/d.qcow2"} {
		_, _, err := readTyped("/srv", "{name: c, guests: [{name: g, memory: 1G, kernel: '"+url+"'}]}")
		if !strings.Contains(fmt.Sprint(err), "is a URL") {
			t.Errorf("%s: %v", url, err)
		}
	}
}
