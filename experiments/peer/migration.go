package peer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
)

const (
	// migrationBudget limits the time of a peer's checkpoint.
	migrationBudget = 5 * time.Minute

	// migrationPoll is the time between two queries of a migration, in case its events were
	// missed.
	migrationPoll = 50 * time.Millisecond
)

// Taken holds the measurements of one checkpoint.
type Taken struct {
	Pause        time.Duration
	PauseFrom    string        // how it was measured
	Durable      time.Duration // from the first command until the file is synced
	NonZeroBytes uint64
	StoredBytes  uint64
}

// StopAndCopy takes a checkpoint as a user of plain QEMU does: stop, migrate to a file,
// cont. It creates the directory of the file image.
func (p *Guest) StopAndCopy(ctx context.Context, image string) (Taken, error) {
	t := Taken{PauseFrom: "host clock, from before stop to the answer of cont"}
	m, err := p.prepare(ctx, image, false)
	if err != nil {
		return t, err
	}
	defer m.close()

	begun := time.Now()
	if err := p.monitor.Stop(ctx); err != nil {
		return t, err
	}
	if _, err := m.run(ctx); err != nil {
		return t, err
	}
	if err := p.resume(ctx); err != nil {
		return t, err
	}
	t.Pause = time.Since(begun)
	return t, m.persist(ctx, begun, &t)
}

// resume continues a guest after a migration. QEMU refuses that for a moment after it has
// reported the end of the migration, so resume waits.
func (p *Guest) resume(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, migrationBudget, errors.New("QEMU did not leave the migration after it had reported its end"))
	defer cancel()
	for {
		state, err := p.monitor.QueryStatus(ctx)
		if err != nil {
			return errors.Join(err, context.Cause(ctx))
		}
		if state.Status == "postmigrate" {
			return p.monitor.Cont(ctx)
		}
	}
}

// ContinueLoaded waits until a QEMU with -incoming has loaded an image of StopAndCopy, and lets its guest run.
func (p *Guest) ContinueLoaded(ctx context.Context) error {
	err := wait.Until(ctx, time.Millisecond, func() (bool, error) {
		state, err := p.monitor.QueryStatus(ctx)
		return state.Status != "inmigrate", err
	})
	if err != nil {
		return err
	}
	return p.monitor.Cont(ctx)
}

// BackgroundSnapshot takes a checkpoint with the capability of that name. QEMU write-protects the
// guest's memory and writes it to a file while the guest runs. It also stops and resumes the guest.
func (p *Guest) BackgroundSnapshot(ctx context.Context, image string) (Taken, error) {
	t := Taken{PauseFrom: "QEMU's events STOP and RESUME"}
	m, err := p.prepare(ctx, image, true)
	if err != nil {
		return t, err
	}
	defer m.close()

	begun := time.Now()
	events, err := m.run(ctx)
	if err != nil {
		return t, err
	}
	stop, resume := events["STOP"], events["RESUME"]
	t.Pause = resume.Sub(stop)
	if stop.IsZero() || resume.IsZero() { // QEMU 7.2 sometimes omits one of them
		progress, err := p.progress(ctx)
		if err != nil {
			return t, err
		}
		t.Pause, t.PauseFrom = time.Duration(progress.Downtime)*time.Millisecond, "QEMU's downtime, whole milliseconds"
	}
	if t.Pause <= 0 {
		return t, fmt.Errorf("QEMU reports no pause: events %v, downtime %s", events, t.Pause)
	}
	return t, m.persist(ctx, begun, &t)
}

// migration is a migration of a peer's guest to a file.
type migration struct {
	peer   *Guest
	image  string   // path of the file, the only one in its directory
	closed *os.File // inotify descriptor, which becomes readable when the image has been closed
}

// prepare does all work for a migration that is not part of the measured time.
func (p *Guest) prepare(ctx context.Context, image string, inBackground bool) (_ *migration, err error) {
	capabilities := []map[string]any{{"capability": "events", "state": true}, {"capability": "background-snapshot", "state": inBackground}}
	if err := p.monitor.Execute(ctx, "migrate-set-capabilities", map[string]any{"capabilities": capabilities}, nil); err != nil {
		return nil, err
	}
	// 0 turns off the limit, which is 128 MiB/s by default.
	if err := p.monitor.Execute(ctx, "migrate-set-parameters", map[string]any{"max-bandwidth": 0}, nil); err != nil {
		return nil, err
	}
	closed, err := watchImage(image)
	if err != nil {
		return nil, fmt.Errorf("watch image: %w", err)
	}
	for {
		select {
		case <-p.monitor.Events(): // discard older events
		default:
			return &migration{peer: p, image: image, closed: closed}, nil
		}
	}
}

// watchImage returns a descriptor that becomes readable when another process has written and
// closed the file image. It creates the directory of the image, so the file does not exist yet.
// If it did, ext4 would flush the new file when it is closed, and QEMU would wait for that
// before it answers cont.
func watchImage(image string) (*os.File, error) {
	dir := filepath.Dir(image)
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, err
	}
	watch := os.NewFile(uintptr(fd), "inotify")
	if _, err := unix.InotifyAddWatch(fd, dir, unix.IN_CLOSE_WRITE); err != nil {
		return nil, errors.Join(err, watch.Close())
	}
	return watch, nil
}

func (m *migration) close() { _ = m.closed.Close() } // it was only read

// run migrates the guest and returns when the migration has ended. It returns the times of
// QEMU's events until then.
func (m *migration) run(ctx context.Context) (map[string]time.Time, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, migrationBudget, fmt.Errorf("the migration did not end within %s", migrationBudget))
	defer cancel()
	if err := m.peer.monitor.Execute(ctx, "migrate", map[string]string{"uri": "exec:cat > '" + m.image + "'"}, nil); err != nil {
		return nil, err
	}
	events := map[string]time.Time{}
	ticker := time.NewTicker(migrationPoll)
	defer ticker.Stop()
	for {
		select {
		case e, ok := <-m.peer.monitor.Events():
			if !ok {
				return nil, errors.New("QEMU ended")
			}
			events[e.Name] = e.At
			if e.Name != "MIGRATION" {
				continue
			}
			var data struct {
				Status string `json:"status"`
			}
			if err := json.Unmarshal(e.Data, &data); err != nil {
				return nil, fmt.Errorf("read event MIGRATION: %w", err)
			}
			if done, err := m.ended(ctx, data.Status); done || err != nil {
				return events, err
			}
		case <-ticker.C:
			progress, err := m.peer.progress(ctx)
			if err != nil {
				return nil, err
			}
			if done, err := m.ended(ctx, progress.Status); done || err != nil {
				return events, err
			}
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// ended reports whether a migration with this status has ended, and returns an error if it has
// failed.
func (m *migration) ended(ctx context.Context, status string) (bool, error) {
	switch status {
	case "completed":
		return true, nil
	case "failed", "cancelled":
		progress, err := m.peer.progress(ctx)
		return true, errors.Join(fmt.Errorf("migration %s: %s", status, progress.Error), err)
	default:
		return false, nil
	}
}

// migrationProgress holds the fields of query-migrate that the experiment needs.
type migrationProgress struct {
	Status   string `json:"status"`
	Error    string `json:"error-desc"`
	Downtime int64  `json:"downtime"` // ms
	RAM      struct {
		NormalBytes uint64 `json:"normal-bytes"` // pages that are not zero
	} `json:"ram"`
}

func (p *Guest) progress(ctx context.Context) (migrationProgress, error) {
	var progress migrationProgress
	err := p.monitor.Execute(ctx, "query-migrate", nil, &progress)
	return progress, err
}

// awaitWritten waits until the image is complete.
func (m *migration) awaitWritten(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { _ = m.closed.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := m.closed.Read(make([]byte, unix.SizeofInotifyEvent+unix.NAME_MAX+1)); err != nil {
		return fmt.Errorf("wait for the image to be written: %w", errors.Join(err, context.Cause(ctx)))
	}
	return nil
}

// persist waits until the image is complete and syncs it. It adds the time since begun and the
// sizes to t.
func (m *migration) persist(ctx context.Context, begun time.Time, t *Taken) error {
	if err := m.awaitWritten(ctx); err != nil {
		return err
	}
	f, err := os.Open(m.image)
	if err != nil {
		return fmt.Errorf("sync the image: %w", err)
	}
	defer f.Close()
	if err := f.Sync(); err != nil {
		return fmt.Errorf("sync the image: %w", err)
	}
	t.Durable = time.Since(begun)
	fi, err := f.Stat()
	if err != nil {
		return fmt.Errorf("read the size of the image: %w", err)
	}
	progress, err := m.peer.progress(ctx)
	if err != nil {
		return err
	}
	state, err := m.peer.monitor.QueryStatus(ctx)
	if err != nil {
		return err
	}
	if !state.Running {
		return fmt.Errorf("the guest is %s after its checkpoint, want it running", state.Status)
	}
	t.StoredBytes, t.NonZeroBytes = uint64(fi.Size()), progress.RAM.NormalBytes
	return nil
}
