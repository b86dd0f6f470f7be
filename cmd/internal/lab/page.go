package lab

import (
	"context"
	"errors"
	"net"
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/remote"
	"fermata/coordinator/web/front"
)

// pageMark is an environment variable with the descriptor that ListenOutside leaves to the new process.
const pageMark = "FERMATA_LAB_PAGE"

// ListenOutside listens for browsers on the loopback of this machine, which the lab's own network cannot reach. Call
// it before EnterNamespace. In the first process it returns nil, and in the new one the listener, or nil if the first
// call has failed. A rootless lab has only one process.
func ListenOutside(port uint16, rootless bool) (net.Listener, error) {
	if inOwnNamespace() {
		fd, err := strconv.Atoi(os.Getenv(pageMark))
		if err != nil {
			return nil, nil
		}
		f := os.NewFile(uintptr(fd), "web page")
		l, err := net.FileListener(f)
		return l, errors.Join(err, f.Close(), os.Unsetenv(pageMark))
	}
	l, err := front.Listen(port)
	if err != nil {
		return nil, err
	}
	if rootless {
		return l, nil
	}
	f, err := l.File()
	if err := errors.Join(err, l.Close()); err != nil {
		return nil, err
	}
	fd, err := unix.Dup(int(f.Fd())) // the copy is not closed on exec
	if err := errors.Join(err, f.Close()); err != nil {
		return nil, err
	}
	return nil, os.Setenv(pageMark, strconv.Itoa(fd))
}

// servePage offers the web page with the operator's certificate until stop is called. It returns the link for logging
// in, which is empty without Config.Page.
func (l *lab) servePage(ctx context.Context) (link string, stop func()) {
	if l.cfg.Page == nil {
		return "", func() {}
	}
	pages := &remote.Browser{Target: func() (remote.Target, error) { return remote.TargetOf(l.cfg.Dir), nil }}
	local := front.NewLocal(l.cfg.Page, pages.Browse)
	ctx, cancel := context.WithCancel(ctx)
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := errors.Join(local.Run(ctx), pages.Close()); err != nil {
			l.cfg.Logger.Error("cannot serve the web page", "error", err)
		}
	})
	link, _ = local.Link()
	return link, func() { cancel(); serving.Wait() }
}
