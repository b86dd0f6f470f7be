package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"fermata/protocol/guestport"
	"fermata/protocol/wait"
)

// port is the connection to the host.
type port interface {
	io.ReadWriteCloser
	SetDeadline(time.Time) error
}

// busyRetry is the time between attempts to open the port while another process has it
// open. Only one process at a time can.
const busyRetry = 50 * time.Millisecond

// openPort opens the port of this guest. While another process has it open, it waits.
func openPort(ctx context.Context) (port, error) {
	path, err := portDevice()
	if err != nil {
		return nil, err
	}
	var f *os.File
	_ = wait.Until(ctx, busyRetry, func() (bool, error) { // if ctx ends, err says that the port is busy
		// Non-blocking, so that deadlines work.
		f, err = os.OpenFile(path, os.O_RDWR|syscall.O_NONBLOCK, 0)
		return !errors.Is(err, syscall.EBUSY), nil
	})
	return f, err
}

// portDevice returns the path of the port's device. It finds it by the link that udev
// creates, or by the port's name in sysfs.
func portDevice() (string, error) {
	if _, err := os.Stat(guestport.Device); err == nil {
		return guestport.Device, nil
	}
	names, err := filepath.Glob("/sys/class/virtio-ports/*/name")
	if err != nil {
		return "", err
	}
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err == nil && strings.TrimSpace(string(text)) == guestport.PortName {
			return filepath.Join("/dev", filepath.Base(filepath.Dir(name))), nil
		}
	}
	return "", fmt.Errorf("this guest has no port %s: set guest_tool: true in its specification, and start the cluster again", guestport.PortName)
}

// client sends requests to the host. It opens the port for each request, so that other
// processes can use it in between.
type client struct {
	open    func(context.Context) (port, error)
	timeout time.Duration
}

// ask sends a request and returns the host's reply.
func (c *client) ask(ctx context.Context, req guestport.Request) (guestport.Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	p, err := c.open(ctx)
	if err != nil {
		return guestport.Reply{}, err
	}
	defer p.Close()
	defer context.AfterFunc(ctx, func() { _ = p.SetDeadline(time.Unix(1, 0)) })()
	req.ID = rand.Text()
	reply, err := converse(p, req)
	if err != nil && ctx.Err() != nil {
		return reply, fmt.Errorf("the host does not answer: %w", context.Cause(ctx))
	}
	return reply, err
}

func converse(p io.ReadWriter, req guestport.Request) (guestport.Reply, error) {
	if err := guestport.Write(p, req); err != nil {
		return guestport.Reply{}, err
	}
	r := guestport.NewReader(p)
	for {
		var reply guestport.Reply
		err := guestport.Read(r, &reply)
		switch {
		case errors.Is(err, guestport.ErrNoJSON) || err == nil && reply.ID != req.ID:
			continue // the reply to an earlier request, whose process has ended
		case err != nil:
			return reply, err
		case reply.Error != "":
			return reply, errors.New(reply.Error)
		}
		return reply, nil
	}
}
