package guests

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"net"
	"path/filepath"
	"strings"

	"fermata/protocol/wait"
	"fermata/vmm/qmp"
)

// DiskImageFiles returns the paths of the kernel and the RAM disk for a DiskGuest.
func DiskImageFiles(dir string) (kernel, initrd string) {
	return filepath.Join(dir, "vmlinuz"), filepath.Join(dir, "initrd-disks.img")
}

// DiskGuest describes a guest that works with disks. It boots the image of DiskImageFiles, which has
// drivers for virtio-blk, virtio-scsi and CD-ROMs, and for ext4, xfs and iso9660. It prints READY
// and TICK lines. If its machine has a port for the guest agent, it serves a Shell there.
type DiskGuest struct {
	// Root is the device of the guest's root file system, such as /dev/vda with the image of
	// DebianImage. If it is empty, the guest stays in its RAM disk, with busybox.
	Root string
	// Script is run by "sh -e" after the boot. Its output goes to the console, followed by a
	// SCRIPT-EXIT line. "say KIND key=value" prints a Line. The kernel's command line has room
	// for 1,200 bytes of it.
	Script string
}

// Cmdline returns the guest's kernel command line.
func (g DiskGuest) Cmdline() string {
	return fmt.Sprintf("%s fermata.role=disks fermata.root=%s fermata.script=%s",
		Console, g.Root, base64.StdEncoding.EncodeToString([]byte(g.Script)))
}

// Shell runs commands in a DiskGuest, one at a time. They all run in the same shell, so variables
// and jobs remain, also for the next connection.
type Shell struct {
	conn net.Conn
	in   *bufio.Reader // from conn
}

// DialShell connects to the guest whose machine has its files in dir (qemu.Config.Dir). The guest may
// still be booting. The caller must call Close.
func DialShell(ctx context.Context, dir string) (*Shell, error) {
	conn, err := qmp.Connect(ctx, filepath.Join(dir, "agent.sock"))
	if err != nil {
		return nil, fmt.Errorf("connect to the guest's shell: %w", err)
	}
	return &Shell{conn, bufio.NewReader(conn)}, nil
}

// Close ends the connection.
func (s *Shell) Close() error { return s.conn.Close() }

// Run runs a command of one line and returns its output. A status other than 0 is an error.
func (s *Shell) Run(ctx context.Context, command string) (string, error) {
	var out strings.Builder
	err := wait.ForIO(ctx, s.conn.SetDeadline, func() error {
		if _, err := fmt.Fprintln(s.conn, command); err != nil {
			return err
		}
		for {
			text, err := s.in.ReadString('\n')
			if err != nil {
				return err
			}
			line, _ := Parse(text)
			if line.Kind != "SHELL-EXIT" {
				out.WriteString(text)
				continue
			}
			out.WriteString(text[:strings.LastIndex(text, linePrefix)])
			if status := line.Pairs["status"]; status != "0" {
				return fmt.Errorf("exit status %s", status)
			}
			return nil
		}
	})
	said := strings.TrimSpace(out.String())
	if err != nil {
		return said, fmt.Errorf("run %q in the guest: %w: %s", command, err, said)
	}
	return said, nil
}
