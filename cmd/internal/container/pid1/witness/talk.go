package witness

import (
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/cmd/internal/container/plan"
)

const socket = plan.Dir + "/witness"

// Talk is the subcommand testimony.TalkArgument.
func Talk([]string) error {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return err
	}
	ended := make(chan error, 2)
	pass := func(to io.Writer, from io.Reader) {
		_, err := io.Copy(to, from)
		ended <- err
	}
	go pass(conn, os.Stdin)
	go pass(os.Stdout, conn)
	return <-ended
}

// listen serves one talk at a time, so that a status covers all orders of earlier talks.
func (w *Witness) listen() error {
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	go func() {
		var last net.Conn
		var talking sync.WaitGroup
		for {
			conn, err := listener.Accept()
			if err != nil { // the guest may lack memory for a while
				time.Sleep(time.Second)
				continue
			}
			if last != nil {
				_ = last.Close() // it may be closed already
			}
			talking.Wait()
			last = conn
			talking.Go(func() { w.talk(conn) })
		}
	}()
	return errors.Join(os.Chmod(socket, 0o600), os.Chown(socket, int(w.As.UID), -1))
}

func (w *Witness) talk(conn net.Conn) {
	defer func() { _ = conn.Close() }() // the campaign begins another
	orders := make(chan testimony.Order)
	go func() {
		defer close(orders)
		for in := json.NewDecoder(conn); ; {
			var o testimony.Order
			if in.Decode(&o) != nil {
				return
			}
			orders <- o
		}
	}()
	for s, told := (testimony.Status{}), 0; ; {
		w.mu.Lock()
		s.Boot, s.Down, s.Runs, s.Records, told = w.boot, w.down, maps.Clone(w.runs), w.records[told:], len(w.records)
		w.mu.Unlock()
		if json.NewEncoder(conn).Encode(s) != nil {
			_ = conn.Close() // which ends the orders
		}
		select {
		case <-w.changed:
			s = testimony.Status{Done: s.Done}
		case o, more := <-orders:
			if !more {
				return
			}
			s = w.obey(o)
		}
	}
}

func (w *Witness) obey(o testimony.Order) testimony.Status {
	s := testimony.Status{Done: o.Number}
	if o.Survey {
		s.Commands, s.Problems = survey()
	}
	if o.Stir != "" {
		if err := stir(o.Stir); err != nil {
			w.note(testimony.Record{Kind: testimony.Doubt, Reason: "vary the random numbers: " + err.Error()})
		}
	}
	if o.KillDrivers {
		w.change(func() { w.kill(w.groups[true]) })
	}
	if o.Start != "" {
		w.start(o.Start)
	}
	if o.Sync {
		unix.Sync()
	}
	return s
}

// stir makes the kernel's random numbers, which the SDKs use, differ between the trials from one checkpoint.
func stir(seed string) error {
	pool, err := os.OpenFile("/dev/urandom", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, unready := unix.Getrandom(make([]byte, 1), 0) // a generator that is not ready cannot be seeded again
	_, err = pool.WriteString(seed)
	return errors.Join(unready, err, unix.IoctlSetInt(int(pool.Fd()), unix.RNDRESEEDCRNG, 0), pool.Close())
}
