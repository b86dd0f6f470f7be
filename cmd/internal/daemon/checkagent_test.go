package daemon

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/protocol/mustrun"
)

func TestAgentDirectories_WarnsOfAVariableThatIsTakenLiterally(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(dir+"/$HOSTNAME", 0o700); err != nil {
		t.Fatal(err)
	}
	_, f := settingsFile[config.Agent](t, dir, "{jobs_dir: DIR, tier: {dir: DIR/$HOSTNAME/tier}}")
	var c checks
	c.agentDirectories(f)
	if c[0].Status != doctor.Warn || !strings.HasPrefix(c[0].Found, "tier.dir: $HOSTNAME is not expanded") {
		t.Errorf("got %+v", c)
	}
}

func TestQEMUUser_BlamesAUserNamespaceWithOnlyRoot(t *testing.T) {
	const inside = "FERMATA_TEST_IN_USER_NAMESPACE"
	if os.Getenv(inside) != "" {
		var c checks
		c.qemuUser(config.Agent{})
		fmt.Println(c[0].Status, c[0].Remedy)
		return
	}
	mustrun.Need(t, mustrun.Root) // others may not be allowed to create the namespace
	root := []syscall.SysProcIDMap{{Size: 1}}
	child := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), inside+"=1")
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER, UidMappings: root, GidMappings: root}
	if said, err := child.CombinedOutput(); err != nil || !strings.Contains(string(said), "warn map ") {
		t.Errorf("got %v: %s", err, said)
	}
}
