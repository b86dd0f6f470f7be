package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/cmd/internal/doctor"
	"fermata/protocol/mustrun"
)

func TestCheckAgent_Tier(t *testing.T) {
	mustrun.Need(t, mustrun.Root) // to give a directory away
	dir := t.TempDir()
	t.Chdir(dir)
	err := errors.Join(os.Mkdir("open", 0o700), os.Chmod("open", 0o777), os.Symlink(".", "link"),
		os.Mkdir("foreign", 0o700), os.Chown("foreign", 65534, 65534))
	if err != nil {
		t.Fatal(err)
	}
	const settings = "{name: n1, plaintext: true, qemu: /none, state_dir: DIR/state, memory_dir: DIR/memory, " +
		"repository: DIR/repository, memory_mib: 64, agent_mib: 512, tier: %s}"
	for tier, want := range map[string]string{
		"{dir: DIR/new, size_mib: 16MiB}":                 "ok tier: 16 MiB in DIR/new, failure group n1",
		"{dir: DIR/new, size_mib: 16, failure_group: 07}": "failure group 07",
		"{dir: DIR/new}":                           "tier.size_mib: must be at least 16",
		"{dir: DIR/new, size_mib: -1}":             "tier.size_mib: ",
		"{dir: DIR/new, size_mib: 17592186044432}": "tier.size_mib: ", // 16 MiB if the bytes overflow
		"{dir: DIR/new, size_mib: 900TiB}":         "fail tier: tier.size_mib is 943718400, but",
		"{dir: DIR/new, size: 16}":                 "size_mib",
		"{size_mib: 16}":                           "tier.dir: missing",
		"{dir: new, size_mib: 16}":                 `tier.dir: "new" is not absolute`,
		"{dir: DIR/memory/, size_mib: 16}":         "tier.dir: must differ from memory_dir",
		"{dir: DIR/state, size_mib: 16}":           "tier.dir: must differ from state_dir",
		"{dir: DIR/repository, size_mib: 16}":      "tier.dir: must differ from repository",
		"{dir: DIR/open, size_mib: 16}":            "fail tier: DIR/open is not a directory that only",
		"{dir: DIR/link, size_mib: 16}":            "fail tier: DIR/link is not a directory that only",
		"{dir: DIR/foreign, size_mib: 16}":         "fail tier: DIR/foreign is not a directory that only",
	} {
		path := filepath.Join(dir, "agent.yaml")
		if err := os.WriteFile(path, []byte(strings.ReplaceAll(fmt.Sprintf(settings, tier), "DIR", dir)), 0o600); err != nil {
			t.Fatal(err)
		}
		var said string
		for _, c := range CheckAgent(t.Context(), path) {
			if c.Name == "tier" || c.Name == "settings" && c.Status == doctor.Fail {
				said += fmt.Sprintf("%s %s: %s\n", c.Status, c.Name, strings.ReplaceAll(c.Found, dir, "DIR"))
			}
		}
		if !strings.Contains(said, want) {
			t.Errorf("tier: %s\n%swant %q", tier, said, want)
		}
	}
	if _, err := os.Stat("new"); err == nil {
		t.Error("the check has created the directory")
	}
}

func TestCheckAgent_AddsUpGuestsAndTier(t *testing.T) {
	st := fileSystemOf("/dev/shm")
	most := int64(st.Blocks) * st.Bsize >> 20 / 3 * 2
	for memory, shared := range map[int64]bool{most: true, 0: false} { // the default leaves room
		path := filepath.Join(t.TempDir(), "agent.yaml")
		settings := fmt.Appendf(nil, "{name: n1, plaintext: true, qemu: /none, memory_dir: /dev/shm/absent/memory, "+
			"memory_mib: %d, tier: {dir: /dev/shm/absent/tier, size_mib: %d}}", memory, most)
		if err := os.WriteFile(path, settings, 0o600); err != nil {
			t.Fatal(err)
		}
		if said := fmt.Sprint(CheckAgent(t.Context(), path)); strings.Contains(said, "share a tmpfs") != shared {
			t.Errorf("memory_mib %d: %s", memory, said)
		}
	}
}
