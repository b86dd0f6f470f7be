package cephfs

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// process is a daemon or a client.
type process struct {
	*os.Process
	ended chan struct{}
}

func (p *process) kill() {
	_ = p.Kill() // fails only if it has ended
	<-p.ended
}

// command returns a command in the file system's network namespace. The line may begin with flags of nsenter(1).
func (fs *FS) command(ctx context.Context, line ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "nsenter", append([]string{"--net=/proc/" + fs.anchor + "/ns/net"}, line...)...)
	cmd.Dir, cmd.Env = fs.cfg.Dir, append(os.Environ(), "CEPH_CONF="+fs.path("ceph.conf"), "CEPH_ARGS=")
	return cmd
}

// run runs a shell script in that namespace. Its arguments begin with $0.
func (fs *FS) run(ctx context.Context, script string, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()
	cmd := fs.command(ctx, append([]string{"sh", "-ec", script}, args...)...)
	cmd.WaitDelay = budget / 10 // a child of the shell may keep the pipe open
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return nil
}

// launch starts a process that runs until it is killed.
func (fs *FS) launch(name string, cmd *exec.Cmd) error {
	log, err := os.OpenFile(filepath.Join(fs.cfg.Logs, name+".out"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}
	p := &process{cmd.Process, make(chan struct{})}
	go func() {
		defer close(p.ended)
		_ = cmd.Wait() // its output says why it has ended
	}()
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.processes[name] = p
	return nil
}

func (fs *FS) process(name string) *process {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.processes[name]
}

// Stop kills all daemons and clients, and so fails all calls that wait for them. The directories stay, and so do the
// dead mounts, until their namespaces end. No other method may be called with it or after it.
func (fs *FS) Stop() {
	for _, p := range fs.processes {
		p.kill()
	}
}
