// Package peer runs a guest in a plain QEMU and takes checkpoints of it with QEMU's own means.
// Experiments compare Fermata with them.
package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/vmm/qmp"
)

// RAM says what kind of memory a peer's guest has.
type RAM int

const (
	AnonymousRAM RAM = iota + 1 // QEMU's default
	SharedRAM                   // a file on tmpfs, as for Fermata's guests
)

// RAMDir is the directory for shared memory. QEMU unlinks its file there at once, so the
// memory is freed when QEMU ends.
const RAMDir = "/dev/shm"

// The machine of a Guest. Fermata's guests in the same experiment must have the same.
const (
	Accel   = "tcg"
	Machine = "pc-q35-7.2"
	CPU     = "qemu64"
)

// Config describes a Guest.
type Config struct {
	Program   string // QEMU: a name in PATH, or a path
	Dir       string // for its files
	MemoryMiB int
	RAM       RAM
	Kernel    string
	Initrd    string
	Cmdline   string
	Devices   []string // more arguments of QEMU
	RAMFile   string   // if set, the memory is this file; with AnonymousRAM, the guest's writes do not reach it
}

// Guest is a guest in a plain QEMU, without Fermata.
type Guest struct {
	Console string // file with the output of the serial line

	cmd        *exec.Cmd
	wire       *os.File        // other end of the guest's card, which nobody reads
	complaints strings.Builder // standard error of QEMU; only valid after cmd has ended
	monitor    *qmp.Client
}

// Start starts QEMU. The caller must call End.
func Start(ctx context.Context, cfg Config) (_ *Guest, err error) {
	p := &Guest{Console: filepath.Join(cfg.Dir, "console.log")}
	socket := filepath.Join(cfg.Dir, "qmp")
	listener, err := qmp.Listen(socket)
	if err != nil {
		return nil, err
	}
	defer listener.Close()
	file, err := listener.File()
	if err != nil {
		return nil, fmt.Errorf("pass monitor to QEMU: %w", err)
	}
	defer file.Close()
	card, err := p.plug()
	if err != nil {
		return nil, fmt.Errorf("create the socket of the guest's card: %w", err)
	}
	defer card.Close()

	p.cmd = exec.Command(cfg.Program, append(cfg.arguments(p.Console), cfg.Devices...)...)
	p.cmd.ExtraFiles = []*os.File{monitorFD - 3: file, cardFD - 3: card}
	p.cmd.Stderr = &p.complaints
	// Put QEMU in its own process group, so that Ctrl-C reaches only this process, which
	// then ends QEMU. The kernel kills QEMU if this process is killed.
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := p.cmd.Start(); err != nil {
		return nil, errors.Join(fmt.Errorf("start QEMU: %w", err), p.wire.Close())
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, p.End())
		}
	}()
	if p.monitor, err = qmp.Dial(ctx, socket); err != nil {
		return nil, err
	}
	return p, nil
}

// plug creates a socket pair for the guest's card, and returns the end for QEMU.
func (p *Guest) plug() (*os.File, error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	p.wire = os.NewFile(uintptr(ends[0]), "wire")
	return os.NewFile(uintptr(ends[1]), "card"), nil
}

// Descriptor numbers in QEMU. Those of ExtraFiles begin at 3.
const (
	monitorFD = 3
	cardFD    = 4
)

func (cfg Config) arguments(consolePath string) []string {
	object := fmt.Sprintf("memory-backend-ram,id=ram0,size=%dM", cfg.MemoryMiB)
	if cfg.RAM == SharedRAM {
		object = fmt.Sprintf("memory-backend-file,id=ram0,size=%dM,mem-path=%s,share=on", cfg.MemoryMiB, RAMDir)
	}
	if cfg.RAMFile != "" {
		object = fmt.Sprintf("memory-backend-file,id=ram0,size=%dM,mem-path=%s,share=%t",
			cfg.MemoryMiB, cfg.RAMFile, cfg.RAM == SharedRAM)
	}
	return []string{
		"-no-user-config", "-nodefaults", "-display", "none", "-vga", "none", "-no-reboot",
		"-accel", Accel + ",thread=multi",
		"-machine", Machine + ",memory-backend=ram0,vmport=off,dump-guest-core=off",
		"-cpu", CPU, "-smp", "1", "-m", fmt.Sprintf("%dM", cfg.MemoryMiB),
		"-object", object, "-rtc", "base=utc,clock=vm",
		"-chardev", fmt.Sprintf("socket,id=qmp,fd=%d,server=on,wait=off", monitorFD), "-qmp", "chardev:qmp",
		"-chardev", "file,id=console,path=" + consolePath, "-device", "isa-serial,chardev=console",
		"-netdev", fmt.Sprintf("dgram,id=lan,local.type=fd,local.str=%d", cardFD), "-device", "virtio-net-pci,netdev=lan,mac=52:54:00:4d:00:01,romfile=",
		"-kernel", cfg.Kernel, "-initrd", cfg.Initrd, "-append", cfg.Cmdline,
	}
}

// PID returns the process ID of QEMU.
func (p *Guest) PID() int { return p.cmd.Process.Pid }

// End kills QEMU and returns an error if QEMU printed anything on standard error.
func (p *Guest) End() error {
	var errs []error
	if p.monitor != nil {
		if err := p.monitor.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			errs = append(errs, fmt.Errorf("close monitor: %w", err))
		}
	}
	if err := p.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		errs = append(errs, fmt.Errorf("kill QEMU: %w", err))
	}
	if err := p.wire.Close(); err != nil {
		errs = append(errs, fmt.Errorf("close wire: %w", err))
	}
	var killed *exec.ExitError
	if err := p.cmd.Wait(); err != nil && !errors.As(err, &killed) {
		errs = append(errs, fmt.Errorf("wait for QEMU: %w", err))
	}
	if said := strings.TrimSpace(p.complaints.String()); said != "" {
		errs = append(errs, fmt.Errorf("QEMU printed: %s", strings.ReplaceAll(said, "\n", "; ")))
	}
	return errors.Join(errs...)
}
