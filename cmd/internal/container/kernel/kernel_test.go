package kernel_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"

	"fermata/cmd/internal/container/kernel"
	"fermata/protocol/mustrun"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func modulesOf(path string) ([]kernel.Module, error) {
	k, err := kernel.Open(path)
	if err != nil {
		return nil, err
	}
	first, then, err := k.Modules("erofs")
	return slices.Concat(first, then), err
}

// TestModules_OfAnUnpackedPackage copies Debian's kernel, with its modules compressed as other distributions do.
func TestModules_OfAnUnpackedPackage(t *testing.T) {
	mustrun.Need(t, mustrun.GuestImage)
	k, err := kernel.Open(filepath.Join(mustrun.GuestDir(t), "vmlinuz"))
	must(t, err)
	want, err := modulesOf(k.Path)
	must(t, err)
	at := func(name string) int {
		return slices.IndexFunc(want, func(m kernel.Module) bool { return m.Name == name })
	}
	if at("virtio_ring") < 0 || at("virtio_ring") > at("virtio_pci") || at("ext4") >= 0 {
		t.Errorf("virtio_ring is module %d, virtio_pci %d, and ext4, which is built in, %d",
			at("virtio_ring"), at("virtio_pci"), at("ext4"))
	}

	root := t.TempDir()
	path, dir := root+"/boot/vmlinuz", root+"/usr/lib/modules/"+k.Release
	builtIn, err := os.ReadFile(filepath.Join(mustrun.GuestDir(t), "modules", k.Release, "modules.builtin"))
	must(t, errors.Join(err, os.Mkdir(root+"/boot", 0o700), os.MkdirAll(dir, 0o700), os.WriteFile(path, k.Image, 0o600)))
	order, files := "", map[string]string{}
	for i, m := range want {
		var packed bytes.Buffer
		var w io.WriteCloser
		suffix := []string{".xz", ".zst", ".gz"}[i%3]
		switch suffix {
		case ".xz":
			w, err = xz.NewWriter(&packed)
		case ".zst":
			w, err = zstd.NewWriter(&packed)
		default:
			w = gzip.NewWriter(&packed)
		}
		must(t, err)
		_, err = w.Write(m.Content)
		file := strings.ReplaceAll(m.Name, "_", "-") + ".ko"
		order, files[m.Name] = order+file+"\n", filepath.Join(dir, file+suffix)
		must(t, errors.Join(err, w.Close(), os.WriteFile(files[m.Name], packed.Bytes(), 0o600)))
	}
	must(t, errors.Join(os.WriteFile(dir+"/modules.order", []byte(order), 0o600),
		os.WriteFile(dir+"/modules.builtin", builtIn, 0o600)))
	got, err := modulesOf(path)
	same := func(a, b kernel.Module) bool { return bytes.Equal(a.Content, b.Content) }
	if must(t, err); !slices.EqualFunc(got, want, same) {
		t.Errorf("%d modules that differ from the %d plain ones", len(got), len(want))
	}

	for _, c := range []struct {
		harm func() error
		want string
	}{
		{func() error { return os.Remove(files["erofs"]) }, "lacks erofs"},
		{func() error { return os.Remove(files["failover"]) }, "lacks failover, erofs"},
		{func() error { return os.Truncate(files["overlay"], 100) }, files["overlay"]},
		{func() error { return os.Truncate(path, 1<<20) }, "truncated"},
		{func() error { return os.WriteFile(path, make([]byte, 4096), 0o600) }, path},
	} {
		must(t, c.harm())
		if _, err := modulesOf(path); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
}

func TestOpen_SaysWhereMissingModulesBelong(t *testing.T) {
	mustrun.Need(t, mustrun.GuestImage)
	k, err := kernel.Open(filepath.Join(mustrun.GuestDir(t), "vmlinuz"))
	must(t, err)
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	release := "0" + k.Release[1:] // which is not installed
	must(t, os.WriteFile(dir+"/vmlinuz", bytes.ReplaceAll(k.Image, []byte(k.Release), []byte(release)), 0o600))
	place := dir + "/modules/" + release
	if _, err := kernel.Open(dir + "/vmlinuz"); err == nil || !strings.Contains(err.Error(), place) {
		t.Fatalf("got %v, want %s", err, place)
	}
	must(t, os.CopyFS(place, os.DirFS(filepath.Join(mustrun.GuestDir(t), "modules", k.Release))))
	_, err = modulesOf(dir + "/vmlinuz")
	must(t, err)
}

func TestCopyTo_KeepsAllThatGuestsLoad(t *testing.T) {
	mustrun.Need(t, mustrun.GuestImage)
	whole, err := kernel.Open(filepath.Join(mustrun.GuestDir(t), "vmlinuz"))
	must(t, err)
	path := filepath.Join(t.TempDir(), "boot", "vmlinuz")
	must(t, whole.CopyTo(path))
	copied, err := kernel.Open(path)
	must(t, err)
	for _, fileSystem := range []string{"erofs", "squashfs"} {
		wantFirst, wantThen, wantErr := whole.Modules(fileSystem, "fuse")
		first, then, err := copied.Modules(fileSystem, "fuse")
		must(t, errors.Join(wantErr, err))
		if !reflect.DeepEqual([]any{copied.Image, first, then}, []any{whole.Image, wantFirst, wantThen}) {
			t.Errorf("the copy differs for %s: %d + %d modules, want %d + %d",
				fileSystem, len(first), len(then), len(wantFirst), len(wantThen))
		}
	}
}
