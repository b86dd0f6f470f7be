// Package agent answers those requests of QEMU's guest agent that Fermata makes: for hooks, and to set the clock.
// qga/qapi-schema.json in QEMU defines them. Package guestagent adds those for the fault kill-process.
package agent

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/vmm/guestagent"
)

const (
	portName = "org.qemu.guest_agent.0\n"
	// delimiter is never part of JSON, and resets the parser at the other end.
	delimiter = 0xff
	// idle is the pause between two looks for a node. A port that none is connected to reads as ended.
	idle = 100 * time.Millisecond
	// portTime bounds the wait for the port, whose name arrives after its driver is loaded.
	portTime = 5 * time.Minute

	freeze, thaw = 0xc0045877, 0xc0045878 // FIFREEZE and FITHAW in linux/fs.h
)

// Config connects the agent to its guest.
type Config struct {
	Start func(args []string) (*process.Process, error)
	// Disks opens the file systems to freeze, in that order. It may return some with an error.
	Disks   func() ([]*os.File, error)
	Program Program
}

// Agent serves one request at a time.
type Agent struct {
	cfg     Config
	started map[int]*process.Process // until their end has been asked for
	frozen  []*os.File
}

// New returns an agent.
func New(cfg Config) *Agent { return &Agent{cfg: cfg, started: map[int]*process.Process{}} }

// ServePort serves the guest's port for ever. It returns nil if the guest has none.
func (a *Agent) ServePort() error {
	for begun := time.Now(); time.Since(begun) < portTime; time.Sleep(idle) {
		names, _ := filepath.Glob("/sys/class/virtio-ports/*/name") // the pattern is valid
		for _, file := range names {
			if name, _ := os.ReadFile(file); string(name) != portName { // it is unreadable until the name has arrived
				continue
			}
			port, err := os.OpenFile("/dev/"+filepath.Base(filepath.Dir(file)), os.O_RDWR, 0)
			for ; err == nil; time.Sleep(idle) {
				err = a.Serve(port)
			}
			return err
		}
	}
	return nil
}

type request struct {
	Execute   string `json:"execute"`
	Arguments struct {
		ID   int64    `json:"id"`
		Time int64    `json:"time"`
		Path string   `json:"path"`
		Arg  []string `json:"arg"`
		PID  int      `json:"pid"`
	} `json:"arguments"`
}

// Serve answers the requests of one connection, each of which is a line.
func (a *Agent) Serve(conn io.ReadWriter) error {
	for lines := bufio.NewReader(conn); ; {
		line, err := lines.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		var r request
		var answer []byte
		if err = json.Unmarshal(line[bytes.LastIndexByte(line, delimiter)+1:], &r); err == nil {
			answer, err = a.execute(r)
		}
		if answer = fmt.Appendf(nil, "{\"return\":%s}\n", answer); err != nil {
			text, _ := json.Marshal(err.Error()) // a string never fails
			answer = fmt.Appendf(nil, "{\"error\":{\"class\":\"GenericError\",\"desc\":%s}}\n", text)
		} else if r.Execute == "guest-sync-delimited" {
			answer = append([]byte{delimiter}, answer...)
		}
		if _, err := conn.Write(answer); err != nil {
			return err
		}
	}
}

// execute returns the JSON of a result.
func (a *Agent) execute(r request) ([]byte, error) {
	switch r.Execute {
	case "guest-sync-delimited":
		return json.Marshal(r.Arguments.ID)
	case "guest-fsfreeze-status":
		if a.frozen != nil {
			return json.Marshal("frozen")
		}
		return json.Marshal("thawed")
	case "guest-fsfreeze-thaw":
		return fmt.Append(nil, len(a.frozen)), a.thaw()
	case guestagent.CommandKillable:
		if err := a.cfg.Program.Killable(); err != nil {
			return json.Marshal(err.Error())
		}
		return json.Marshal("")
	case guestagent.CommandKill:
		k, err := a.cfg.Program.Kill(time.Duration(r.Arguments.Time))
		if err != nil {
			return nil, err
		}
		return json.Marshal(k)
	case guestagent.CommandRelease:
		a.cfg.Program.Release()
		return []byte("{}"), nil
	}
	if a.frozen != nil {
		return nil, errors.New("the file systems are frozen")
	}
	switch r.Execute {
	case "guest-fsfreeze-freeze":
		err := a.freeze()
		return fmt.Append(nil, len(a.frozen)), err
	case "guest-get-time":
		return json.Marshal(time.Now().UnixNano())
	case "guest-set-time":
		return []byte("{}"), setClock(time.Unix(0, r.Arguments.Time).UTC())
	case "guest-exec":
		p, err := a.cfg.Start(append([]string{r.Arguments.Path}, r.Arguments.Arg...))
		if err != nil {
			return nil, err
		}
		a.started[p.PID] = p
		return fmt.Appendf(nil, `{"pid":%d}`, p.PID), nil
	case "guest-exec-status":
		return a.status(r.Arguments.PID)
	}
	return nil, fmt.Errorf("the init of a container has no command %q", r.Execute)
}

func (a *Agent) status(pid int) ([]byte, error) {
	p := a.started[pid]
	if p == nil {
		return nil, fmt.Errorf("no process %d was started", pid)
	}
	select {
	case <-p.Done():
	default:
		return []byte(`{"exited":false}`), nil
	}
	delete(a.started, pid)
	e := p.Wait()
	if e.Signal != 0 {
		return fmt.Appendf(nil, `{"exited":true,"signal":%d}`, int(e.Signal)), nil
	}
	return fmt.Appendf(nil, `{"exited":true,"exitcode":%d}`, e.Status), nil
}

// freeze freezes all file systems or none.
func (a *Agent) freeze() error {
	disks, err := a.cfg.Disks()
	for _, f := range disks {
		if err == nil {
			if err = unix.IoctlSetInt(int(f.Fd()), freeze, 0); err == nil {
				a.frozen = append(a.frozen, f)
				continue
			} else if errors.Is(err, unix.EOPNOTSUPP) { // as qemu-ga does
				err = nil
			}
		}
		_ = f.Close() // only read
	}
	if err != nil {
		return errors.Join(err, a.thaw())
	}
	return nil
}

// thaw keeps those that it cannot thaw.
func (a *Agent) thaw() (failure error) {
	var still []*os.File
	for _, f := range slices.Backward(a.frozen) {
		if err := unix.IoctlSetInt(int(f.Fd()), thaw, 0); err != nil && !errors.Is(err, unix.EINVAL) { // not frozen
			still, failure = slices.Insert(still, 0, f), errors.Join(failure, err)
			continue
		}
		_ = f.Close() // only read
	}
	a.frozen = still
	return failure
}

// setClock also sets the hardware's clock, from which the next boot takes its time, if the kernel has its driver.
func setClock(to time.Time) error {
	now := unix.NsecToTimeval(to.UnixNano())
	if err := unix.Settimeofday(&now); err != nil {
		return err
	}
	if rtc, err := os.Open("/dev/rtc0"); err == nil {
		_ = unix.IoctlSetRTCTime(int(rtc.Fd()), &unix.RTCTime{
			Sec: int32(to.Second()), Min: int32(to.Minute()), Hour: int32(to.Hour()),
			Mday: int32(to.Day()), Mon: int32(to.Month() - 1), Year: int32(to.Year() - 1900),
		})
		_ = rtc.Close()
	}
	return nil
}
