package monitor

import (
	"context"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const (
	// startPatience is the longest time for which a daemon keeps systemd, and with it the boot, waiting.
	startPatience = 10 * time.Second
	// startPoll is the pause between two looks at a daemon that starts, and statusEvery that afterwards.
	startPoll   = 20 * time.Millisecond
	statusEvery = 5 * time.Second
	// maxStatus bounds the line that "systemctl status" shows, in bytes.
	maxStatus = 200
)

// Systemd tells systemd that a daemon has started, what it waits for, and that it is alive (sd_notify(3)).
//
// The start waits only briefly for etcd and the repository, and not for other daemons. Their failure does not stop the
// signs of life: a restart would not bring them back.
type Systemd struct {
	socket   string
	every    time.Duration
	patience time.Duration
	daemon   atomic.Pointer[probe] // nil until there is one

	cancel context.CancelFunc
	ended  sync.WaitGroup
}

// NotifySystemd reports to systemd until Close is called. It returns nil if systemd does not expect that. It removes
// systemd's variables from the environment, so call it before the process has children.
func NotifySystemd(getenv func(string) string) *Systemd {
	s := &Systemd{socket: getenv("NOTIFY_SOCKET"), every: statusEvery, patience: startPatience}
	if s.socket == "" {
		return nil
	}
	// With several signs of life in each period, one that is late does no harm.
	if us, err := strconv.ParseUint(getenv("WATCHDOG_USEC"), 10, 50); err == nil && us > 0 {
		s.every = min(s.every, time.Duration(us)*time.Microsecond/4)
	}
	for _, name := range []string{"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"} {
		_ = os.Unsetenv(name) // it cannot fail on Linux
	}
	s.begin()
	return s
}

func (s *Systemd) begin() {
	var ctx context.Context
	ctx, s.cancel = context.WithCancel(context.Background()) // it outlasts an interrupt, because a clean exit takes time
	s.ended.Go(func() { s.run(ctx) })
}

// Close ends the reports. s may be nil.
func (s *Systemd) Close() {
	if s != nil {
		s.cancel()
		s.ended.Wait()
	}
}

func (s *Systemd) watch(p *probe) {
	if s != nil {
		s.daemon.Store(p)
	}
}

func (s *Systemd) run(ctx context.Context) {
	starting, cancel := context.WithTimeout(ctx, s.patience)
	defer cancel()
	_ = wait.Until(starting, startPoll, func() (bool, error) { // when the time is up, the status says why
		p := s.daemon.Load()
		return p != nil && p.Started(), nil
	})
	// Each message repeats READY, because the one before may have been lost.
	for message := "READY=1\n"; ctx.Err() == nil; {
		s.send(message)
		if wait.For(ctx, s.every) == nil {
			message = "READY=1\n" + s.state(ctx)
		}
	}
}

// state returns the lines that describe the daemon now.
func (s *Systemd) state(ctx context.Context) string {
	p := s.daemon.Load()
	if p == nil {
		return "WATCHDOG=1\nSTATUS=reading the configuration and the repository's key\n"
	}
	if err := ask(ctx, p.alive); err != nil {
		return "STATUS=" + err.Error() + "\n"
	}
	status := "ready"
	if err := ask(ctx, p.Ready); err != nil {
		status = text.Clip(text.Shown(text.OneLine(err)), maxStatus)
	}
	return "WATCHDOG=1\nSTATUS=" + status + "\n"
}

// send ignores errors: systemd may be executing itself again, and the next message repeats this one.
func (s *Systemd) send(message string) {
	conn, err := net.Dial("unixgram", s.socket) // package net knows that @ stands for the abstract namespace
	if err != nil {
		return
	}
	_ = conn.SetWriteDeadline(time.Now().Add(answerBudget))
	_, _ = conn.Write([]byte(message))
	_ = conn.Close()
}
