package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/crypto/ssh"

	"fermata/internal/machinetest"
)

// machine is an emulated node of the site.
type machine struct {
	name    string
	index   int    // from 1
	version string // of Linux
	dir     string // of the run
	qemu    string
	kernel  string
	key     ssh.Signer

	// These describe the present boot.
	port    int // of its SSH server, on loopback
	process *os.Process
	off     chan struct{} // closed when the emulator has ended
	root    *ssh.Client
}

func (m *machine) path(suffix string) string { return filepath.Join(m.dir, m.name+"."+suffix) }

func (m *machine) arguments() []string {
	link := func(index int) string { return filepath.Join(m.dir, "link"+strconv.Itoa(index)) }
	return []string{
		"-name", m.name, "-nodefaults", "-display", "none", "-no-reboot", "-serial", "file:" + m.path("console"),
		"-machine", "q35", "-accel", "tcg,tb-size=1024", "-cpu", "EPYC,+svm,+npt", "-m", "3G",
		"-smp", "1", // with two, the emulated SVM has reset guests and locked up a processor
		"-rtc", "clock=vm",
		"-kernel", m.kernel, "-append", "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet loglevel=5 panic=-1 " +
			"no_timer_check mitigations=off tsc=reliable cryptomgr.notests systemd.default_timeout_start_sec=900 " +
			"systemd.hostname=" + m.name + " site.key=" + base64.StdEncoding.EncodeToString(m.key.PublicKey().Marshal()),
		// What the machine has flushed survives the emulator in the host's page cache.
		"-drive", "id=root,if=none,cache=unsafe,format=qcow2,file=" + m.path("qcow2"),
		"-device", "nvme,drive=root,serial=root",
		"-drive", "if=virtio,readonly=on,format=raw,file=" + filepath.Join(m.dir, "media.raw"),
		"-device", "virtio-rng-pci",
		"-netdev", fmt.Sprintf("user,id=rig,restrict=on,hostfwd=tcp:127.0.0.1:%d-:22", m.port),
		"-device", "virtio-net-pci,netdev=rig,romfile=,mac=52:54:00:00:00:01",
		"-netdev", "dgram,id=site,local.type=unix,local.path=" + link(m.index) +
			",remote.type=unix,remote.path=" + link(3-m.index),
		"-device", fmt.Sprintf("virtio-net-pci,netdev=site,romfile=,mac=52:54:00:00:01:%02d", m.index),
	}
}

// powerOn returns when the machine has started all its services.
func (m *machine) powerOn(ctx context.Context) error {
	port, reservation, err := machinetest.ReservePort()
	if err != nil {
		return err
	}
	defer func() { _ = reservation.Close() }() // the emulator listens by then
	m.port = port
	var said bytes.Buffer
	cmd := exec.Command(m.qemu, m.arguments()...)
	cmd.Env = append(os.Environ(), "LD_PRELOAD="+filepath.Join(m.dir, slowClock))
	cmd.Stderr, cmd.SysProcAttr = &said, &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	prefer(cmd.Process.Pid)
	off := make(chan struct{})
	m.process, m.off = cmd.Process, off
	go func() {
		_ = cmd.Wait() // powerOff kills it
		close(off)
	}()
	err = await(ctx, func() (err error) {
		select {
		case <-off:
			return fmt.Errorf("%w: the emulator of %s has ended: %s", errWrong, m.name, &said)
		default:
			m.root, err = m.logIn(ctx, "root")
			return err
		}
	})
	if err != nil {
		return err
	}
	return m.do(ctx, "systemctl is-system-running --wait || :")
}

// prefer gives an emulator a whole processor beside other work, as far as the host allows. With less, the timer ticks
// of its guests leave little for anything else, and a run takes several times as long. Where the kernel shares
// processors among sessions, only the nice value of the session counts (the autogroup feature in sched(7)).
func prefer(pid int) {
	const nice = -15
	_ = syscall.Setpriority(syscall.PRIO_PGRP, pid, nice)
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte(strconv.Itoa(nice)), 0)
}

// goDown runs "systemctl reboot" or "systemctl poweroff", and returns when the machine is off. The emulator ends in
// both cases.
func (m *machine) goDown(ctx context.Context, verb string) error {
	// With a timer, the login that gives the command can still end in good order.
	if err := m.do(ctx, "systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl "+verb); err != nil {
		return err
	}
	select {
	case <-m.off:
		m.powerOff()
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for the shutdown of %s: %w", m.name, ctx.Err())
	}
}

// powerOff pulls the plug.
func (m *machine) powerOff() {
	if m.process != nil {
		_ = m.process.Kill() // it may have ended
		<-m.off
	}
	if m.root != nil {
		_ = m.root.Close() // the other side is gone
	}
	m.process, m.root = nil, nil
}

// console returns the end of the machine's serial console.
func (m *machine) console() string {
	text, err := os.ReadFile(m.path("console"))
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-8192):])
}

// logIn opens a session of logind. Closing the client logs out.
func (m *machine) logIn(ctx context.Context, user string) (*ssh.Client, error) {
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(m.port))
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	// The emulator accepts the connection even if the machine has no network yet.
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	c, channels, requests, err := ssh.NewClientConn(conn, address, &ssh.ClientConfig{
		User: user, Auth: []ssh.AuthMethod{ssh.PublicKeys(m.key)},
		HostKeyCallback: ssh.InsecureIgnoreHostKey(), // our own emulator, on loopback
	})
	if err != nil {
		return nil, fmt.Errorf("log in to %s as %s: %w", m.name, user, err)
	}
	return ssh.NewClient(c, channels, requests), nil
}

// runIn runs a script until its first error, and returns its standard output. If ctx ends, it logs out.
func (m *machine) runIn(ctx context.Context, login *ssh.Client, script string) (string, error) {
	if login == nil {
		return "", errors.New(m.name + " is not up")
	}
	defer context.AfterFunc(ctx, func() { _ = login.Close() })()
	session, err := login.NewSession()
	if err != nil {
		return "", fmt.Errorf("on %s: %w", m.name, err)
	}
	defer session.Close()
	var out, said bytes.Buffer
	session.Stdout, session.Stderr = &out, &said
	if err := session.Run("set -e\n" + script); err != nil {
		return "", fmt.Errorf("on %s:\n%s\n%w\n%s%s", m.name, script, errors.Join(ctx.Err(), err), &out, &said)
	}
	return strings.TrimSpace(out.String()), nil
}

// run runs a script as root.
func (m *machine) run(ctx context.Context, script string) (string, error) {
	return m.runIn(ctx, m.root, script)
}

// do is run for a script whose output does not matter.
func (m *machine) do(ctx context.Context, script string) error {
	_, err := m.run(ctx, script)
	return err
}

// ask runs fermata with arguments, and decodes its result.
func ask[T any](ctx context.Context, m *machine, arguments string) (doc T, err error) {
	out, err := m.run(ctx, "fermata "+arguments+" -o json")
	if err == nil {
		err = json.Unmarshal([]byte(out), &doc)
	}
	return doc, err
}
