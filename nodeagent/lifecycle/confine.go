package lifecycle

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"fermata/nodeagent/account"
	"fermata/nodeagent/cgroup"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/probe"
	"fermata/vmm/uffd"
)

// defaultQEMUUsers are the users that QEMU runs as unless the configuration names one. The first
// that exists is used.
var defaultQEMUUsers = []string{"fermata-qemu", "nobody"}

// NoCgroup is the value of Config.Cgroup that leaves guests in the agent's cgroup.
const NoCgroup = "none"

// Jail describes how the QEMUs of this node are confined.
type Jail struct {
	qemu.Confinement        // common to all guests; Cgroup is empty
	cgroups          string // parent directory of the guests' cgroups; empty if they get none
	ours             bool   // the agent has chosen that directory, not the configuration
}

// of returns the confinement of one guest.
func (j Jail) of(cluster string, guest *api.GuestSpec) qemu.Confinement {
	c := j.Confinement
	if u := guest.GetUser(); u != nil {
		if c.Steadfast = true; int(u.Uid) != os.Geteuid() { // an agent that its job has started is that user already
			c.UID, c.GID = u.Uid, u.Gid
		}
	}
	if j.cgroups != "" {
		c.Cgroup = filepath.Join(j.cgroups, cluster+"."+guest.GetName())
	}
	return c
}

// release removes the cgroup of a guest that has ended while no agent was running.
func (j Jail) release(cluster string, guest *api.GuestSpec) {
	if dir := j.of(cluster, guest).Cgroup; dir != "" {
		_ = unix.Rmdir(dir) // a reboot has removed it, or somebody has moved a process into it
	}
}

// NewJail determines how QEMU can be confined on this host, and logs what is not possible. user and
// cgroups are QEMUUser and Cgroup of nodeagent.Config, and may be empty.
func NewJail(user, cgroups string, info probe.Info, log hclog.Logger) (Jail, error) {
	j := Jail{ours: cgroups == ""}
	if os.Geteuid() == 0 {
		uid, gid, err := qemuUser(user)
		if err != nil {
			return Jail{}, err
		}
		if !mapped("uid_map", uid) || !mapped("gid_map", gid) {
			if user != "" {
				return Jail{}, fmt.Errorf("qemu_user: this user namespace has no IDs for %s; map them, or remove the key", user)
			}
			log.Warn("this user namespace has no user for QEMU, so QEMU runs as the agent's user")
			uid, gid = 0, 0
		}
		j.UID, j.GID = uid, gid
		if uid != 0 {
			warnOfTracking(log)
		}
	}
	if j.Sandbox = info.HasSandbox; !j.Sandbox {
		log.Warn("QEMU was built without seccomp; it runs without a system call filter", "qemu", info.Binary)
	}
	var err error
	if j.cgroups, err = cgroupsFor(cgroups); err != nil {
		if !j.ours {
			return Jail{}, fmt.Errorf("cgroup: %w", err)
		}
		log.Info("guests run in the agent's cgroup; make the service manager kill only the agent (KillMode=process)", "reason", err)
	}
	return j, nil
}

// Tidy removes the parent directory of the guests' cgroups if no guest of any agent is left in it.
// It keeps a directory from the configuration, because somebody may have set limits there.
func (j Jail) Tidy() {
	if j.cgroups != "" && j.ours {
		_ = unix.Rmdir(j.cgroups) // fails while guests are left
	}
}

// warnOfTracking logs a warning if this host can capture only root's QEMU live.
func warnOfTracking(log hclog.Logger) {
	if err := uffd.ProbeUnprivileged(); err != nil {
		log.Warn("live capture is not possible with this qemu_user; checkpoints copy memory while guests are paused", "reason", err)
	}
}

// qemuUser returns the IDs of a user, or of the first default user if name is empty.
func qemuUser(name string) (uid, gid uint32, err error) {
	names := defaultQEMUUsers
	if name != "" {
		names = []string{name}
	}
	var u account.User
	for _, n := range names {
		if u, err = account.Lookup(context.Background(), n); fault.ClassOf(err) != fault.NotFound {
			break
		}
	}
	switch {
	case fault.ClassOf(err) == fault.NotFound:
		return 0, 0, fmt.Errorf("qemu_user: %v; create it with: useradd --system --no-create-home --shell /usr/sbin/nologin %s", err, names[0])
	case err != nil:
		return 0, 0, fmt.Errorf("qemu_user: %w", err)
	case u.UID == 0:
		return 0, 0, nil
	}
	return u.UID, u.GID, nil
}

// cgroupsFor returns the parent directory of the guests' cgroups, which it creates if necessary.
// That is the configured directory, if any. Else it lies below a cgroup that systemd has delegated:
// that of fermata-guests.service, or the agent's own. Other service managers may kill all
// processes in the agent's cgroup, so the directory then lies at the top of the file system.
func cgroupsFor(configured string) (string, error) {
	dir := configured
	switch {
	case configured == NoCgroup:
		return "", nil
	case configured == "":
		own, err := cgroup.Own()
		if err != nil {
			return "", err
		}
		dir = filepath.Join(own.Mount, "fermata")
		if unit, ok := own.GuestsUnit(); ok {
			dir = filepath.Join(unit, "guests")
		} else if own.Dir != own.Mount && cgroup.Delegated(own.Dir) {
			dir = filepath.Join(own.Dir, "guests")
		}
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return "", &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	if st.Type != unix.CGROUP2_SUPER_MAGIC {
		return "", fmt.Errorf("%s is not on a cgroup2 file system", dir)
	}
	return dir, nil
}
