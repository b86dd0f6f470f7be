package view

import (
	"fmt"
	"io"
	"net/url"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/protocol/text"
)

// SavedDisk is a disk in a checkpoint.
type SavedDisk struct {
	Checkpoint string `json:"checkpoint"`
	Guest      string `json:"guest"`
	Disk       string `json:"disk"`
	SizeBytes  int64  `json:"size_bytes"`
}

func (d SavedDisk) title() string {
	return fmt.Sprintf("disk %s of guest %s in %s (%s)", d.Disk, d.Guest, d.Checkpoint, render.Bytes(d.SizeBytes))
}

// DiskExport is the output of "checkpoints disk export".
type DiskExport struct {
	SavedDisk
	File    string `json:"file"`
	Format  string `json:"format"`
	Backing string `json:"backing_file"` // empty: none
}

// WriteTable writes one line.
func (d DiskExport) WriteTable(w io.Writer) error {
	form := d.Format
	if d.Backing != "" {
		form += " with backing file " + render.Clean(d.Backing)
	}
	_, err := fmt.Fprintf(w, "exported %s to %s as %s\n", d.title(), d.File, form)
	return err
}

// DiskServer is the output of "checkpoints disk serve", once clients can connect.
type DiskServer struct {
	SavedDisk
	Socket string `json:"socket"`
	URI    string `json:"uri"`
}

// OfDiskServer describes the server of a disk.
func OfDiskServer(d SavedDisk, socket string) DiskServer {
	return DiskServer{d, socket, "nbd+unix:///?socket=" + strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(socket))}
}

// WriteTable shows how to use the server.
func (d DiskServer) WriteTable(w io.Writer) error {
	_, err := fmt.Fprintf(w, `serving %s read-only; end with Ctrl-C

copy it:    qemu-img convert -f raw %[2]s disk.raw
attach it:  qemu-nbd --read-only -f raw --connect /dev/nbd0 %[2]s
browse it:  guestfish --ro --format=raw -i -a %[3]s
`, d.title(), text.Command(d.URI), text.Command(strings.Replace(d.URI, "nbd+unix:///", "nbd://", 1)))
	return err
}
