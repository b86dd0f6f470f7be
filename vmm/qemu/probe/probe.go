// Package probe finds out which features a QEMU binary has.
package probe

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/internal/bundled"
	"fermata/vmm/qemu/internal/outage"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
	"fermata/vmm/yama"
)

// DefaultBinary is the binary that we look up in PATH if none is given.
const DefaultBinary = "qemu-system-x86_64"

// rhelBinary is where RHEL and its rebuilds install QEMU. We use it if PATH has no DefaultBinary.
const rhelBinary = "/usr/libexec/qemu-kvm"

// Info lists the features of a QEMU binary.
type Info struct {
	Binary       string // absolute path
	Version      qmp.Version
	MachineTypes []string          // without aliases, sorted
	Aliases      map[string]string // alias to machine type
	CPUModels    []string          // sorted
	CPUFlags     []string          // that -cpu can turn on or off, sorted; empty if unknown
	HasXenSave   bool              // has the command xen-save-devices-state
	HasDgram     bool              // supports -netdev dgram
	HasSandbox   bool              // supports -sandbox, which requires a build with seccomp
	MarksOutages bool              // can tell the errors of a base image from the other errors of a disk
	TCG          Processor         // what guests can have under TCG; empty if the binary lacks it

	// Untraceable says why this process may not read the memory of a QEMU that it has started. Mostly it is empty.
	Untraceable string

	file   binaryFile
	trials *trials
}

// binaryFile distinguishes a build of a binary from later ones at the same path.
type binaryFile struct {
	device, inode uint64
	size          int64
	modified      unix.Timespec
}

func fileOf(path string) (binaryFile, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return binaryFile{}, &os.PathError{Op: "stat", Path: path, Err: err}
	}
	return binaryFile{device: st.Dev, inode: st.Ino, size: st.Size, modified: st.Mtim}, nil
}

// Binary returns the features of a QEMU binary. name is a path or a name in PATH; if it is
// empty, Binary uses that of this program's bundle, or else DefaultBinary. known is the result
// of an earlier call, or nil. If the binary has not changed since, Binary returns known. Otherwise
// it runs the binary without a machine, which takes tens of milliseconds.
func Binary(ctx context.Context, name string, known *Info) (Info, error) {
	path, err := find(cmp.Or(name, bundled.QEMU.Path()), rhelBinary)
	if err != nil {
		return Info{}, err
	}
	file, err := fileOf(path)
	if err != nil {
		return Info{}, err
	}
	if known != nil && known.Binary == path && known.file == file {
		return *known, nil
	}
	info := Info{Binary: path, Aliases: make(map[string]string), file: file, trials: &trials{}}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	// A binary whose name ends in kvm would prefer KVM.
	mon, pid, end, err := startProcess(ctx, path, "-machine", "none,accel=tcg:kvm")
	if err != nil {
		return Info{}, fmt.Errorf("probe %s: %w", path, err)
	}
	info.Version = mon.Greeting().Version
	if err := yama.Try(pid); err != nil {
		info.Untraceable = err.Error()
	}
	if err := end(info.ask(ctx, mon)); err != nil {
		return Info{}, fmt.Errorf("probe %s: %w", path, err)
	}
	return info, nil
}

// CanXenSave reports whether devices can be saved with xen-save-devices-state, which leaves the ROMs in QEMU's memory.
func (i Info) CanXenSave() bool { return i.HasXenSave && i.Untraceable == "" }

// withUs returns attributes that make the kernel kill a process when the thread that has
// started it ends (PR_SET_PDEATHSIG, prctl(2)), for example because the agent was killed. The
// caller must lock its goroutine to the thread, to keep the thread alive.
func withUs() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }

// start starts the binary with a stopped machine, and with a monitor on a socket pair.
// The caller must call end, which kills the process and waits for it. It returns its
// argument, or QEMU's last messages in place of an error.
//
// Preconditions: the caller is locked to its thread until end.
func start(ctx context.Context, path string, machine ...string) (mon *qmp.Client, end func(error) error, err error) {
	mon, _, end, err = startProcess(ctx, path, machine...)
	return mon, end, err
}

// startProcess is start for a caller that needs the process ID.
func startProcess(
	ctx context.Context, path string, machine ...string,
) (mon *qmp.Client, pid int, end func(error) error, err error) {
	ours, theirs, err := streamPair()
	if err != nil {
		return nil, 0, nil, err
	}
	defer theirs.Close()
	var said bytes.Buffer
	cmd := exec.Command(path, append(machine, "-nodefaults", "-no-user-config", "-display", "none", "-S",
		"-chardev", "socket,id=qmp,fd=3", "-qmp", "chardev:qmp")...)
	cmd.ExtraFiles = []*os.File{theirs}
	cmd.SysProcAttr = withUs()
	cmd.Stderr = &said
	if err := cmd.Start(); err != nil {
		return nil, 0, nil, errors.Join(err, ours.Close())
	}
	theirs.Close() // so that the connection breaks when the process ends
	mon, err = qmp.New(ctx, ours)
	if err != nil {
		cmd.Process.Kill()
		cmd.Wait()
		return nil, 0, nil, explain(ctx, err, said.Bytes())
	}
	return mon, cmd.Process.Pid, func(err error) error {
		mon.Close()
		cmd.Process.Kill()
		cmd.Wait()
		return explain(ctx, err, said.Bytes())
	}, nil
}

// explain replaces the error of a connection by what QEMU has said, because a QEMU that refuses its
// arguments only closes the connection.
func explain(ctx context.Context, err error, said []byte) error {
	if words := monitor.LastWords(said); err != nil && words != "" && ctx.Err() == nil {
		return errors.New(words)
	}
	return err
}

// streamPair returns a connected pair of unix stream sockets.
func streamPair() (*net.UnixConn, *os.File, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	a, b := os.NewFile(uintptr(fds[0]), "monitor"), os.NewFile(uintptr(fds[1]), "monitor peer")
	conn, err := net.FileConn(a)
	a.Close()
	if err != nil {
		return nil, nil, errors.Join(err, b.Close())
	}
	return conn.(*net.UnixConn), b, nil
}

func (i *Info) ask(ctx context.Context, mon *qmp.Client) error {
	var machines []struct {
		Name  string `json:"name"`
		Alias string `json:"alias"`
	}
	if err := mon.Execute(ctx, "query-machines", nil, &machines); err != nil {
		return err
	}
	for _, m := range machines {
		i.MachineTypes = append(i.MachineTypes, m.Name)
		if m.Alias != "" {
			i.Aliases[m.Alias] = m.Name
		}
	}
	var models []definition
	if err := mon.Execute(ctx, "query-cpu-definitions", nil, &models); err != nil {
		return err
	}
	underKVM := false
	for _, c := range models {
		i.CPUModels = append(i.CPUModels, c.Name)
		underKVM = underKVM || c.Name == "host" && len(c.Unavailable) == 0
	}
	if !underKVM {
		var err error
		if i.TCG, err = describe(ctx, mon, models, false); err != nil {
			return err
		}
	}
	i.CPUFlags = cpuFlags(ctx, mon)
	var named []struct {
		Name string `json:"name"`
	}
	if err := mon.Execute(ctx, "query-commands", nil, &named); err != nil {
		return err
	}
	for _, c := range named {
		i.HasXenSave = i.HasXenSave || c.Name == "xen-save-devices-state"
	}
	var options []struct {
		Option string `json:"option"`
	}
	if err := mon.Execute(ctx, "query-command-line-options", nil, &options); err != nil {
		return err
	}
	for _, o := range options {
		i.HasSandbox = i.HasSandbox || o.Option == "sandbox"
	}
	slices.Sort(i.MachineTypes)
	slices.Sort(i.CPUModels)
	var err error
	if i.MarksOutages, err = outage.CanMark(ctx, mon); err != nil {
		return err
	}
	i.HasDgram, err = hasDgram(ctx, mon)
	return err
}

// hasDgram looks for dgram among the network back ends in the schema. Enumerations have
// no names there, but the one with the network back ends contains hubport.
func hasDgram(ctx context.Context, mon *qmp.Client) (bool, error) {
	var schema []struct {
		MetaType string   `json:"meta-type"`
		Values   []string `json:"values"`
		Members  []struct {
			Name string `json:"name"`
		} `json:"members"`
	}
	if err := mon.Execute(ctx, "query-qmp-schema", nil, &schema); err != nil {
		return false, err
	}
	for _, entry := range schema {
		if entry.MetaType != "enum" {
			continue
		}
		values := entry.Values
		for _, m := range entry.Members { // newer versions list the values here
			values = append(values, m.Name)
		}
		if slices.Contains(values, "hubport") && slices.Contains(values, "dgram") {
			return true, nil
		}
	}
	return false, nil
}

// find returns the path of the binary. If name is empty, it looks in the usual places.
func find(name, fallback string) (string, error) {
	path, err := exec.LookPath(cmp.Or(name, DefaultBinary))
	if err == nil {
		return path, nil
	}
	if name != "" {
		return "", fmt.Errorf("find qemu: %w", err)
	}
	if path, other := exec.LookPath(fallback); other == nil {
		return path, nil
	}
	return "", fmt.Errorf("find qemu: %w, and there is no %s", err, fallback)
}
