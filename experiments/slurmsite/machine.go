package slurmsite

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"fermata/experiments/labrun"
)

// machine is a set of namespaces, which a process keeps.
type machine struct {
	site    *Site
	name    string
	keeper  *exec.Cmd
	input   io.Closer // of keeper, which ends with it
	daemons sync.WaitGroup
}

// machineScript sets a machine up. When its input ends, because this process has died, it kills all its processes.
const machineScript = `set -e
hostname "$NAME"
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/slurmd
ln -s "$PWD/munge" /run/munge
for group in $GROUPS_OF_SITE; do mount --bind "$group" "${group%/*}"; done
mount --bind local /usr/local
if [ -d srv ]; then # the jobs of members run programs that want a /tmp on each node
	mount --bind home /home; mount --bind srv /srv; mount -t tmpfs tmpfs /tmp
fi
mount -t overlay -o lowerdir=bin:/usr/bin overlay /usr/bin
mount --bind etc /etc
if [ -n "$ETC_FERMATA" ]; then
	mkdir /run/fermata-jobs
	[ -z "$JOBS" ] || mount --bind "$JOBS" /run/fermata-jobs
	mount --bind "$ETC_FERMATA" /etc/fermata
else
	mount --bind "tmp/$NAME" /tmp; mount -t tmpfs tmpfs /dev/shm
fi
echo ready
read -r _ || for p in /proc/[0-9]*; do
	[ "$p" = /proc/$$ ] || [ ! "$p/ns/mnt" -ef /proc/$$/ns/mnt ] || kill -KILL "${p#/proc/}" || :
done`

func (s *Site) jobsDir(node string) string { return filepath.Join(s.Lab.Dir, "nodes", node, "jobs") }

func (s *Site) addMachine(ctx context.Context, name string) (err error) {
	if s.Rootless() {
		if err := s.keep(ctx, name, []string{"unshare", "--net"}, "ETC_FERMATA="); err != nil {
			return err
		}
		return s.wire(ctx, name)
	}
	host, etc, jobs := s.Lab.Hub(), s.path("head"), ""
	if name != Head {
		etc, jobs = filepath.Dir(s.jobsDir(name)), s.jobsDir(name) // the first has agent.yaml
		if host, err = s.Lab.Node(name); err == nil {
			err = os.Mkdir(jobs, 0o755)
		}
		if err != nil {
			return err
		}
	}
	return s.keep(ctx, name, []string{"nsenter", "--net", "--target", strconv.Itoa(host.PID)}, "JOBS="+jobs, "ETC_FERMATA="+etc)
}

// keep makes a machine. network is the command that gives it its network namespace.
func (s *Site) keep(ctx context.Context, name string, network []string, variables ...string) error {
	m := &machine{site: s, name: name}
	m.keeper = exec.Command(network[0], append(network[1:], "unshare", "--mount", "--uts", "sh", "-c", machineScript)...)
	m.keeper.Dir, m.keeper.SysProcAttr = s.dir, &syscall.SysProcAttr{Setsid: true}
	m.keeper.Env = slices.Concat(os.Environ(), variables, []string{"NAME=" + name, "GROUPS_OF_SITE=" + strings.Join(s.cgroups, " ")})
	input, inputErr := m.keeper.StdinPipe()
	output, outputErr := m.keeper.StdoutPipe()
	if err := errors.Join(inputErr, outputErr); err != nil {
		return err
	}
	m.input, m.keeper.Stderr = input, m.keeper.Stdout
	if err := m.keeper.Start(); err != nil {
		return err
	}
	s.machines[name] = m
	defer context.AfterFunc(ctx, func() { _ = output.Close() })() // which ends the read
	if said, _ := bufio.NewReader(output).ReadString('\n'); said != "ready\n" {
		return fmt.Errorf("set up machine %s: %s", name, said)
	}
	return nil
}

// command returns a command that runs on the machine, in the home directory of an ordinary user.
func (m *machine) command(ctx context.Context, user string, args ...string) *exec.Cmd {
	line, dir := []string{"--mount", "--uts", "--net", "--target", strconv.Itoa(m.keeper.Process.Pid), "env"}, "/"
	path := "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	if uid, home, ordinary := m.site.account(user); ordinary {
		if m.site.Rootless() {
			path = filepath.Dir(Bundled) + ":" + path
		}
		line, dir = slices.Insert(line, 0, "--setuid", strconv.Itoa(uid), "--setgid", strconv.Itoa(uid)), home
	}
	cmd := exec.CommandContext(ctx, "nsenter", slices.Concat(line, []string{"--chdir", dir}, args)...)
	cmd.Env = []string{"PATH=" + path, "HOME=" + dir, "USER=" + user}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

// daemon starts a program that runs until the machine is switched off. Daemons write their own logs.
func (m *machine) daemon(user string, args ...string) error {
	cmd := m.command(context.Background(), user, args...)
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s on %s: %w", args[0], m.name, err)
	}
	m.daemons.Go(func() { _ = cmd.Wait() }) // it is killed
	return nil
}

// Command returns a command that runs on a machine as a user. Arguments such as NAME=VALUE before the program's name
// set variables.
func (s *Site) Command(ctx context.Context, machine, user string, args ...string) *exec.Cmd {
	return s.machines[machine].command(ctx, user, args...)
}

// Run runs a Command, and returns its output.
func (s *Site) Run(ctx context.Context, machine, user string, args ...string) (string, error) {
	cmd := s.Command(ctx, machine, user, args...)
	var complaints bytes.Buffer
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(complaints.Bytes()))
	}
	return string(bytes.TrimSpace(out)), err
}

// Processes returns the processes of a machine, with their command lines. Those of the lab are not among them.
func (s *Site) Processes(machine string) map[int]string {
	keeper, all := s.machines[machine].keeper.Process.Pid, map[int]string{}
	own, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", keeper))
	if host, _ := os.Readlink("/proc/self/ns/mnt"); err != nil || own == host { // it has failed before it had its namespace
		return all
	}
	dirs, _ := filepath.Glob("/proc/[0-9]*") // well-formed
	for _, dir := range dirs {
		pid, _ := strconv.Atoi(filepath.Base(dir))
		if ns, _ := os.Readlink(dir + "/ns/mnt"); ns == own && pid != keeper {
			line, _ := os.ReadFile(dir + "/cmdline") // it may have ended
			all[pid] = strings.ReplaceAll(string(line), "\x00", " ")
		}
	}
	return all
}

// killAll kills the processes of the machine, but keeps its namespaces.
func (m *machine) killAll() error {
	defer m.daemons.Wait()
	return labrun.Poll(context.Background(), budget, "the processes of "+m.name+" to end", func() (bool, error) {
		left := slices.Collect(maps.Keys(m.site.Processes(m.name)))
		m.site.thaw()
		return len(left) == 0, labrun.Kill(left...)
	})
}

func (m *machine) end() error {
	err := errors.Join(m.killAll(), m.input.Close())
	_ = m.keeper.Wait() // only its end matters
	return err
}

// KillNode cuts a node off, and kills slurmd, the jobs, the agent and the guests there. Reboot brings it back.
func (s *Site) KillNode(ctx context.Context, node string) error {
	if s.Rootless() {
		return errors.Join(s.Plug(ctx, node, false), s.machines[node].killAll())
	}
	guests, err := labrun.Machines(filepath.Dir(s.jobsDir(node)))
	_, killErr := s.Lab.KillNode(ctx, node, nil)
	return errors.Join(err, killErr, s.machines[node].killAll(), labrun.Kill(guests...))
}

// KillSlurmd cuts a node off and kills only its slurmd. Its guests keep running. Reconnect brings it back.
func (s *Site) KillSlurmd(ctx context.Context, node string) error {
	errs := []error{s.Plug(ctx, node, false)}
	for pid, line := range s.Processes(node) {
		if strings.HasPrefix(line, "slurmd ") {
			errs = append(errs, labrun.Kill(pid))
		}
	}
	return errors.Join(errs...)
}

// Reconnect connects a node again, and starts its slurmd with these flags.
func (s *Site) Reconnect(ctx context.Context, node string, flags ...string) error {
	return errors.Join(s.Plug(ctx, node, true), s.machines[node].daemon(Root, append([]string{"slurmd", "-D"}, flags...)...))
}

// Reboot does to a node that was killed what a reboot does: it empties /run and the control groups.
func (s *Site) Reboot(ctx context.Context, node string) error {
	find := []string{"find", "/run/fermata-jobs"}
	if s.Rootless() {
		find = []string{"find", "/dev/shm", "/tmp"}
	}
	_, err := s.Run(ctx, node, Root, append(find, "/run/slurmd", "-mindepth", "1", "-delete")...)
	for _, group := range s.cgroups {
		err = errors.Join(err, removeCgroup(filepath.Join(group, "slurm_"+node)))
	}
	return errors.Join(err, s.Reconnect(ctx, node, "-b")) // -b reports a reboot
}

// Leftovers lists what jobs have left on the nodes: guests, their files, certificates and processes.
func (s *Site) Leftovers() (left []string, err error) {
	for name := range s.machines {
		for _, line := range s.Processes(name) {
			if strings.Contains(line, "fermata ") || strings.Contains(line, "qemu-system") {
				left = append(left, line)
			}
		}
		if s.Rootless() {
			left = append(left, s.Temporary(name)...)
		}
	}
	if s.Rootless() {
		return left, nil
	}
	guests, err := labrun.Machines(s.Lab.Dir)
	for _, pid := range guests {
		left = append(left, fmt.Sprint("QEMU ", pid))
	}
	jobs := s.jobsDir("*") + "/[^.]*" // hidden files belong to the agent
	for _, pattern := range []string{jobs, s.Lab.MemoryDir() + "/*/*", s.Lab.Dir + "/nodes/*/state/guests/*"} {
		files, _ := filepath.Glob(pattern) // well-formed
		left = append(left, files...)
	}
	return left, err
}

const cgroupRoot = "/sys/fs/cgroup"

func (s *Site) makeCgroups() error {
	controllers := []string{"freezer", "memory"}
	for _, controller := range controllers {
		if _, err := os.Stat(filepath.Join(cgroupRoot, controller, "tasks")); err != nil {
			return nil
		}
	}
	for _, controller := range controllers {
		group := filepath.Join(cgroupRoot, controller, filepath.Base(s.dir))
		if err := os.Mkdir(group, 0o755); err != nil {
			return err
		}
		s.cgroups = append(s.cgroups, group)
	}
	return nil
}

// below returns a control group and all below it, children first.
func below(group string) (dirs []string) {
	_ = filepath.WalkDir(group, func(path string, d fs.DirEntry, err error) error { // Slurm removes groups meanwhile
		if err == nil && d.IsDir() {
			dirs = append(dirs, path)
		}
		return nil
	})
	slices.Reverse(dirs)
	return dirs
}

// thaw lets the processes of suspended jobs run, so that they can die.
func (s *Site) thaw() {
	for _, group := range s.cgroups[:min(len(s.cgroups), 1)] {
		for _, dir := range below(group) {
			_ = os.WriteFile(filepath.Join(dir, "freezer.state"), []byte("THAWED"), 0) // the group may be gone
		}
	}
}

func removeCgroup(group string) error {
	return labrun.Poll(context.Background(), budget, "the removal of "+group, func() (bool, error) {
		for _, dir := range below(group) {
			_ = syscall.Rmdir(dir) // fails until its processes are gone
		}
		return len(below(group)) == 0, nil
	})
}

func (s *Site) removeCgroups() (err error) {
	for _, group := range s.cgroups {
		err = errors.Join(err, removeCgroup(group))
	}
	return err
}
