package publish

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/vmm/descriptor"
)

// Without privileges, a network namespace needs a user namespace. A process with threads can neither make nor enter one
// (unshare(2), setns(2)). So a child makes both, sends them here with the sockets, and ends. Commands enter them
// through nsenter(1). They keep their user, and get no capability.

// ApartVerb is the argument with which this binary runs ApartMain.
const ApartVerb = "open-ports-apart"

// channelFD is the socket on which the child sends its user namespace, its network namespace, and then Sockets.Files.
const channelFD = 3

func asUser(ctx context.Context, ports []Port) (*namespace, *Sockets, error) {
	nsenter, err := exec.LookPath("nsenter")
	if err != nil {
		return nil, nil, fault.WithHint(
			fault.Wrap(fault.Denied, fmt.Errorf("%w: %w", ErrNoNamespace, err), ""), "install util-linux")
	}
	sockets, err := askChild(ctx, ports)
	if err != nil {
		return nil, nil, fault.WithHint(fault.Wrap(fault.Denied, fmt.Errorf("%w: %w", ErrNoNamespace, err), ""),
			"that needs root, or a machine that allows user namespaces")
	}
	user, network := sockets.Files[0], sockets.Files[1]
	sockets.Files = sockets.Files[2:]
	path := func(f *os.File) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()) }
	enter := []string{nsenter, "--preserve-credentials", "--user=" + path(user), "--net=" + path(network), "--"}
	return &namespace{
		start: func(cmd *exec.Cmd) error {
			if _, err := network.Stat(); err != nil { // it is closed, and its number may be that of another one
				return err
			}
			cmd.Path, cmd.Args = nsenter, slices.Concat(enter, []string{cmd.Path}, cmd.Args[min(1, len(cmd.Args)):])
			return cmd.Start()
		},
		close: sync.OnceFunc(func() { _, _ = user.Close(), network.Close() }), // they were only read
	}, sockets, nil
}

// askChild returns sockets whose Files begin with the two namespaces.
func askChild(ctx context.Context, ports []Port) (*Sockets, error) {
	request, err := json.Marshal(ports)
	if err != nil {
		return nil, err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	near, far := os.NewFile(uintptr(pair[0]), "child"), os.NewFile(uintptr(pair[1]), "parent")
	defer func() { _ = near.Close() }() // only read
	same := func(id int) []syscall.SysProcIDMap {
		return []syscall.SysProcIDMap{{ContainerID: id, HostID: id, Size: 1}}
	}
	var answer, said bytes.Buffer
	child := exec.CommandContext(ctx, "/proc/self/exe", ApartVerb)
	child.Stdin, child.Stdout, child.Stderr, child.ExtraFiles = bytes.NewReader(request), &answer, &said, []*os.File{far}
	child.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWUSER | unix.CLONE_NEWNET, UidMappings: same(os.Geteuid()), GidMappings: same(os.Getegid()),
		AmbientCaps: []uintptr{unix.CAP_NET_ADMIN, unix.CAP_NET_BIND_SERVICE},
	}
	err = child.Start()
	if _ = far.Close(); err != nil { // nothing was written
		return nil, fmt.Errorf("make a user namespace: %w", err)
	}
	s := &Sockets{Ports: slices.Clone(ports)} // the answer lacks their coordinators
	if s.Files, err = receiveFiles(near); err != nil {
		_ = child.Cancel() // it may have ended
	}
	if err = errors.Join(err, child.Wait()); err == nil {
		err = json.Unmarshal(answer.Bytes(), s)
	} else if said.Len() > 0 {
		err = errors.New(strings.TrimSpace(strings.TrimPrefix(said.String(), "fermata: ")))
	}
	if err == nil && len(s.Files) != 2+len(s.PortOf) {
		err = syscall.EMFILE // the kernel drops what a process has no room for (unix(7))
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// receiveFiles reads messages with one descriptor each, until the other end is closed.
func receiveFiles(channel *os.File) (files []*os.File, _ error) {
	conn, err := net.FileConn(channel)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }() // only read
	for control := make([]byte, unix.CmsgSpace(4)); ; {
		_, n, _, _, err := conn.(*net.UnixConn).ReadMsgUnix(make([]byte, 1), control)
		if errors.Is(err, io.EOF) {
			return files, nil
		} else if err != nil {
			return files, err
		}
		messages, _ := unix.ParseSocketControlMessage(control[:n]) // the caller counts the files
		for _, m := range messages {
			fds, _ := unix.ParseUnixRights(&m)
			for _, fd := range fds {
				files = append(files, os.NewFile(uintptr(fd), "port"))
			}
		}
	}
}

// ApartMain is the main function of the child that Open starts in new namespaces.
func ApartMain(ctx context.Context) error {
	if _, err := unix.Getpeername(channelFD); err != nil {
		return fault.New(fault.Invalid, "only fermata itself can run %s", ApartVerb)
	}
	var ports []Port
	if err := json.NewDecoder(os.Stdin).Decode(&ports); err != nil {
		return fmt.Errorf("read the ports: %w", err)
	}
	user, userErr := os.Open("/proc/self/ns/user")
	network, networkErr := os.Open("/proc/self/ns/net")
	s, err := furnish(ctx, ports)
	if err := errors.Join(userErr, networkErr, err); err != nil {
		return err
	}
	send := func(fd int) error { return unix.Sendmsg(channelFD, []byte{0}, unix.UnixRights(fd), nil, 0) }
	for _, f := range append([]*os.File{user, network}, s.Files...) {
		if err := descriptor.With(f, send); err != nil {
			return fmt.Errorf("pass the ports on: %w", err)
		}
	}
	return json.NewEncoder(os.Stdout).Encode(s)
}
