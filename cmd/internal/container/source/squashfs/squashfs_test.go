package squashfs_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/source/squashfs"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

var must = imagetest.Must

// files has each type of inode in both forms, and tables of several blocks.
func files(many int) []imagetest.Entry {
	all := imagetest.Layer("a=same b=same empty dir/ dir/hard=>a dir/up->../a many/ void/ caf\xe9=1")
	random := rand.New(rand.NewPCG(1, 1))
	noise := make([]byte, 20*many)
	for i := range noise {
		noise[i] = byte(random.Uint32())
	}
	for i, content := range []string{
		string(noise), strings.Repeat("text", 3*1024), strings.Repeat("\x00", 3*4096) + "x" + strings.Repeat("\x00", 9000),
	} {
		e := imagetest.Layer(fmt.Sprint("large", i))[0]
		e.Content = content
		all = append(all, e)
	}
	for i := range many {
		e := imagetest.Layer(fmt.Sprintf("many/%s%d", strings.Repeat("n", random.IntN(200)), i))[0]
		e.Content, e.Uid = strings.Repeat(fmt.Sprint(i), random.IntN(2000)), i
		e.PAXRecords = map[string]string{
			"SCHILY.xattr.user.n": fmt.Sprint(i), "SCHILY.xattr.user.shared": "a long value for all",
		}
		all = append(all, e)
	}
	for i, attributes := range []map[string]string{
		nil, {"SCHILY.xattr.security.capability": "\x01\x00", "SCHILY.xattr.trusted.a": "b"},
	} {
		for _, h := range []tar.Header{
			{Name: "setuid", Mode: 0o6755, Uid: 100_000, Gid: 70_000},
			{Name: "tmp", Typeflag: tar.TypeDir, Mode: 0o1777},
			{Name: "pipe", Typeflag: tar.TypeFifo, Mode: 0o600},
			{Name: "char", Typeflag: tar.TypeChar, Mode: 0o666, Devmajor: 1, Devminor: 3},
			{Name: "block", Typeflag: tar.TypeBlock, Mode: 0o660, Devmajor: 259, Devminor: 70_000},
			{Name: "long", Typeflag: tar.TypeSymlink, Mode: 0o777, Linkname: strings.Repeat("far/", many), Uid: 7},
		} {
			h.Name, h.ModTime, h.PAXRecords = fmt.Sprint(h.Name, i), time.Unix(1.5e9, 0), attributes
			all = append(all, imagetest.Entry{Header: h})
		}
	}
	return all
}

// listed describes each file of an archive but the root.
func listed(t *testing.T, archive []byte) map[string]string {
	all := map[string]string{}
	for r := tar.NewReader(bytes.NewReader(archive)); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			delete(all, ".")
			return all
		}
		must(t, err)
		content, err := io.ReadAll(r)
		must(t, err)
		maps.DeleteFunc(h.PAXRecords, func(key, _ string) bool { return !strings.HasPrefix(key, "SCHILY.xattr.") })
		switch h.Typeflag {
		case tar.TypeLink:
			h.Linkname = path.Clean(h.Linkname)
		case tar.TypeSymlink:
			h.Mode = 0
		}
		all[path.Clean(h.Name)] = fmt.Sprintf("%c %o %d:%d %d %d,%d %q %q %q", h.Typeflag, h.Mode, h.Uid, h.Gid,
			h.ModTime.Unix(), h.Devmajor, h.Devminor, h.Linkname, h.PAXRecords, content)
	}
}

func open(image []byte) (*squashfs.FS, error) {
	return squashfs.Open(bytes.NewReader(image), int64(len(image)))
}

func TestWriteLayer_GivesWhatMksquashfsGot(t *testing.T) {
	mustrun.Need(t, mustrun.Containers)
	for options, many := range map[string]int{
		"-comp gzip -b 4096": 900, "-comp lzo -noD -Xalgorithm lzo1x_1": 300, "-comp lzo -b 8192": 100, "-comp xz": 20,
		"-comp lz4 -no-fragments": 300, "-comp zstd -b 1M -Xcompression-level 1": 300, "-noI -noD -noF -noX -b 4096": 300,
	} {
		entries := files(many)
		f, err := open(imagetest.Squashfs(t, entries, strings.Fields(options)...))
		must(t, err)
		var layer bytes.Buffer
		if err := f.WriteLayer(&layer); err != nil {
			t.Fatalf("%s: %v", options, err)
		}
		if differences := cmp.Diff(listed(t, imagetest.Tar(t, entries)), listed(t, layer.Bytes())); differences != "" {
			t.Errorf("%s: -given +read\n%.2000s", options, differences)
		}
	}
}

func TestHead_FollowsLinksInsideTheImage(t *testing.T) {
	mustrun.Need(t, mustrun.Containers)
	f, err := open(imagetest.Squashfs(t,
		imagetest.Layer("usr/ usr/bin/ usr/bin/dash=program usr/bin/sh->/bin/../../../usr/bin/dash bin->usr/bin loop->loop")))
	must(t, err)
	if head, err := f.Head("/bin/sh", 4); head != "prog" || err != nil {
		t.Errorf("%q, %v", head, err)
	}
	for _, path := range []string{"/loop", "/bin", "/bin/bash", "/bin/sh/below"} {
		if _, err := f.Head(path, 4); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: %v", path, err)
		}
	}
}

func TestOpen_CallsNoCompressionDamage(t *testing.T) {
	mustrun.Need(t, mustrun.Containers)
	calls := imagetest.Layer("program")
	for i := range 2000 { // of one function, so that the filter pays
		calls[0].Content += string([]byte{0xe8, byte(-5 * i), byte(-5 * i >> 8), 0xff, 0xff})
	}
	for _, options := range []string{"-comp lzma", "-comp xz -Xbcj x86"} {
		f, err := open(imagetest.Squashfs(t, calls, strings.Fields(options)...))
		if err == nil {
			err = f.WriteLayer(io.Discard)
		}
		if fault.ClassOf(err) != fault.Invalid || !strings.Contains(fmt.Sprint(err), "-comp zstd") {
			t.Errorf("%s: %v", options, err)
		}
	}
}

// bounded ends a layer with huge holes, as the limits of an image would.
type bounded int

func (b *bounded) Write(p []byte) (int, error) {
	if *b -= bounded(len(p)); *b < 0 {
		return 0, io.ErrShortWrite
	}
	return len(p), nil
}

func FuzzWriteLayer(f *testing.F) {
	mustrun.Need(f, mustrun.Containers)
	for _, options := range []string{"-noI -noD -noF -noX", "-comp lzo", "-comp lz4"} {
		f.Add(imagetest.Squashfs(f, files(2)[:9], strings.Fields(options+" -b 4096 -nopad")...))
	}
	f.Add(imagetest.Squashfs(f, files(2)[12:], strings.Fields("-noI -noX -b 4096 -nopad")...))
	f.Fuzz(func(t *testing.T, image []byte) {
		files, err := open(image)
		if err != nil {
			return
		}
		room := bounded(4 << 20)
		if _, err := files.Head("/dir/up", 100); fault.ClassOf(err) == fault.Internal && !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the error has no class: %v", err)
		}
		_ = files.WriteLayer(&room)
	})
}
