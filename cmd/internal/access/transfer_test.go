package access

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"sync/atomic"
	"testing"

	"github.com/pkg/sftp"
)

// growing serves a file that grows just after a read has first met its end.
type growing struct {
	fs.FileInfo // of its beginning
	whole       []byte
	grown       atomic.Bool
}

func (g *growing) Fileread(*sftp.Request) (io.ReaderAt, error)   { return g, nil }
func (g *growing) Filelist(*sftp.Request) (sftp.ListerAt, error) { return g, nil }

func (g *growing) ListAt(infos []fs.FileInfo, _ int64) (int, error) {
	return copy(infos, []fs.FileInfo{g.FileInfo}), io.EOF
}

func (g *growing) ReadAt(p []byte, off int64) (int, error) {
	if end := g.Size(); off < end && off+int64(len(p)) > end && !g.grown.Swap(true) {
		p = p[:end-off]
	}
	return bytes.NewReader(g.whole).ReadAt(p, off)
}

func TestDownload_IsABeginningOfAGrowingFile(t *testing.T) {
	t.Chdir(t.TempDir())
	file := &growing{whole: make([]byte, 1<<20)}
	_, _ = rand.Read(file.whole) // it never fails
	err := os.WriteFile("beginning", file.whole[:100_000], 0o600)
	if err == nil {
		file.FileInfo, err = os.Stat("beginning")
	}
	near, far := net.Pipe()
	served := make(chan error)
	go func() { served <- sftp.NewRequestServer(far, sftp.Handlers{FileGet: file, FileList: file}).Serve() }()
	client, clientErr := sftp.NewClientPipe(near, near)
	if err := errors.Join(err, clientErr); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = client.Close(), <-served }()

	err = inGuest{Client: client}.download(t.Context(), entry{"log", "log", file}, "copy", func(int) error { return nil })
	got, _ := os.ReadFile("copy")
	if err != nil || len(got) < 100_000 || !bytes.HasPrefix(file.whole, got) {
		t.Errorf("the copy has %d bytes, and is no beginning of the file (%v)", len(got), err)
	}
}
