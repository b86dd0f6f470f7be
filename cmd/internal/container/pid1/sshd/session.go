package sshd

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
)

// session is one channel for a command. Its fields belong to the goroutine that calls serve.
type session struct {
	channel ssh.Channel
	table   *process.Table
	as      process.Identity
	carried *carried

	terminal *terminal        // nil: none was requested
	program  *process.Process // nil until it has started
	ours     []*os.File       // the ends of its streams
}

// serve answers requests until the channel is closed. A command that still runs then loses its streams.
func (s *session) serve(requests <-chan *ssh.Request) {
	for request := range requests {
		args, ok := s.take(request)
		if args == nil {
			_ = request.Reply(ok, nil) // a client that has gone needs none
			continue
		}
		_ = request.Reply(true, nil) // before the command can close the channel
		if err := s.start(slices.Concat(s.carried.prefix, args)); err != nil {
			s.finish(process.StatusOf(err), err.Error())
		}
	}
	for _, f := range s.ours {
		_ = f.Close() // some are closed already
	}
	if s.terminal != nil {
		s.terminal.close()
	}
}

// take carries out a request, unless it returns a program to start.
func (s *session) take(request *ssh.Request) (args []string, ok bool) {
	var payload struct{ Text string }
	hasText, idle := ssh.Unmarshal(request.Payload, &payload) == nil, s.program == nil
	switch {
	case request.Type == "shell" && idle:
		return []string{process.Shell("/bin/bash", "/bin/sh")}, true
	case request.Type == carryRequest && idle && s.terminal == nil:
		return nil, s.takeCarried(request.Payload)
	case request.Type == "exec" && idle && hasText:
		args, s.as = commandOf(payload.Text, s.as, s.carried.prefix != nil)
		return args, true
	case request.Type == "subsystem" && idle && payload.Text == "sftp":
		return []string{"/proc/self/exe", FilesArgument}, true
	case request.Type == "signal" && !idle && unix.SignalNum("SIG"+payload.Text) != 0:
		return nil, s.program.Signal(unix.SignalNum("SIG"+payload.Text)) == nil
	case request.Type == "pty-req" && idle && s.terminal == nil:
		var err error
		s.terminal, err = openTerminal(request.Payload, s.as)
		return nil, err == nil
	case request.Type == "window-change" && s.terminal != nil:
		var to size
		return nil, ssh.Unmarshal(request.Payload, &to) == nil && s.terminal.resize(to) == nil
	}
	return nil, false
}

func (s *session) start(args []string) error {
	if s.terminal != nil {
		return s.startOnTerminal(args)
	}
	c := process.Command{Args: args, As: s.as}
	for fd := range c.Files {
		ours, theirs, err := os.Pipe()
		if err != nil {
			return err
		}
		if fd == 0 {
			ours, theirs = theirs, ours
		}
		defer func() { _ = theirs.Close() }() // the program has its copy
		c.Files[fd], s.ours = theirs, append(s.ours, ours)
		if err := theirs.Chown(int(s.as.UID), -1); err != nil { // for /dev/stderr
			return err
		}
	}
	program, err := s.table.Start(c)
	if err != nil {
		return err
	}
	s.program = program
	streams := s.ours[len(s.ours)-len(c.Files):]
	go func() {
		_, _ = io.Copy(streams[0], s.channel) // a command need not read its input
		_ = streams[0].Close()
		_, _ = io.Copy(io.Discard, s.channel)
	}()
	go func() {
		var output sync.WaitGroup
		output.Go(func() { _, _ = io.Copy(s.channel.Stderr(), streams[2]) })
		_, _ = io.Copy(s.channel, streams[1]) // it fails only if the client has gone
		output.Wait()
		s.report(program.Wait())
	}()
	return nil
}

func (s *session) startOnTerminal(args []string) error {
	t := s.terminal
	program, err := s.table.Start(process.Command{
		Args: args, As: s.as.With("TERM=" + t.kind), Files: [3]*os.File{t.slave, t.slave, t.slave},
		Terminal: process.OwnTerminal,
	})
	if _ = t.slave.Close(); err != nil { // the program has its copy
		return err
	}
	s.program = program
	go func() { _, _ = io.Copy(t.master, s.channel) }()
	go func() {
		<-program.Done()
		_ = t.master.SetReadDeadline(time.Now()) // a process that it has left behind may keep the terminal open
	}()
	go func() {
		if _, err := io.Copy(s.channel, t.master); errors.Is(err, os.ErrDeadlineExceeded) {
			_, _ = s.channel.Write(t.rest())
		}
		s.report(program.Wait())
	}()
	return nil
}

func (s *session) report(e process.Ending) {
	remark := ""
	if e.LackedMemory {
		remark = process.NoMemory
	}
	s.finish(e.Status, remark)
}

// finish ends the channel. It fails only if the client has gone.
func (s *session) finish(status int, remark string) {
	if remark != "" {
		_, _ = fmt.Fprintln(s.channel.Stderr(), plan.Prefix+remark)
	}
	// The status comes first, because OpenSSH closes the channel once both directions have ended.
	_, _ = s.channel.SendRequest("exit-status", false, ssh.Marshal(struct{ Status uint32 }{uint32(status)}))
	_ = s.channel.CloseWrite()
	_ = s.channel.Close()
}
