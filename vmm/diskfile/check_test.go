package diskfile

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

// checked opens and checks a disk.
func checked(t *testing.T, path string, format Format, data bool) error {
	t.Helper()
	disk, err := Open(path, format)
	if err != nil {
		return err
	}
	return errors.Join(disk.Check(t.Context(), data), disk.Close())
}

func TestCheck_SaysWhatAFileSeemsToBe(t *testing.T) {
	mustrun.Need(t, mustrun.Tools)
	withBase(t)
	for _, c := range []struct {
		format       Format
		script, want string
	}{
		{Raw, "qemu-img convert -O qcow2 base f", "seems to be a qcow2 image, not a raw disk; use it as"},
		{Raw, "qemu-img convert -O vmdk base f", "qemu-img convert -f vmdk"},
		{Raw, "qemu-img create -f vmdk -o subformat=monolithicFlat f 1M", "descriptor of a VMDK"},
		{Raw, "qemu-img convert -O vdi base f", "-f vdi"},
		{Raw, "qemu-img convert -O vpc base f", "-f vpc"},
		{Raw, "qemu-img convert -O qed base f", "-f qed"},
		{QCOW2, "qemu-img create -f vhdx f 1M", "a VHDX image, not a qcow2 image"},
		{QCOW2, "cp base f", "a raw disk, not a qcow2 image"},
		{Raw, "gzip <base >f", "gunzip"},
		{Raw, "tar -cf f base", "a tar archive"},
		{Raw, "touch vm.ovf; tar -cf f vm.ovf base", "OVA"},
		{QCOW2, "echo '<!DOCTYPE html><title>404</title>' >f", "an HTML page"},
		{Raw, "echo version https://git-lfs.github.com/spec/v1 >f", "git lfs pull"},
		{Raw, "echo '404: Not Found' >f", `text that begins with "404: Not Found"`},
		{Raw, "touch f", "empty"},
		{QCOW2, "mkdir f", "is a directory"},
		{Raw, "mke2fs -q -t ext2 f 4M; truncate -s 3M f", "has 3145728 bytes, but its ext file system needs 4194304"},
		{QCOW2, "qemu-img convert -O qcow2 base f; truncate -s -65k f", "truncated"},
		{QCOW2, "qemu-img convert -O qcow2 base f; truncate -s 70k f", "truncated"},
		{QCOW2, "qemu-img convert -c -O qcow2 base f; truncate -s -1k f", "truncated"},
		{QCOW2, "qemu-img convert -O qcow2 base g; qemu-img create -f qcow2 -F qcow2 -b g f; truncate -s 600k g",
			"g: damaged"},
		{QCOW2, "gzip <base >g; qemu-img create -f qcow2 -F raw -b g f 1M", "g seems to be compressed"},
	} {
		shell(t, "rm -rf f g; "+c.script)
		if err := checked(t, "f", c.format, false); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", c.script, err, c.want)
		}
	}
}

func TestCheck_AcceptsWholeImages(t *testing.T) {
	mustrun.Need(t, mustrun.Tools)
	withBase(t)
	for script, format := range map[string]Format{
		"cp base f":              Raw,
		"tar -cf f base":         Raw,
		"mke2fs -q -t ext4 f 4M": Raw,
		"qemu-img convert -O vpc -o subformat=fixed base f":                            Raw,
		"qemu-img create -f qcow2 f 1T":                                                QCOW2,
		"qemu-img convert -O qcow2 base f":                                             QCOW2,
		"qemu-img convert -c -O qcow2 base f":                                          QCOW2,
		"qemu-img convert -c -O qcow2 -o compression_type=zstd base f":                 QCOW2,
		"qemu-img create -f qcow2 -o preallocation=metadata f 5000k":                   QCOW2,
		"qemu-img create -f qcow2 -o extended_l2=on f 1M; qemu-io -c 'write 66k 1k' f": QCOW2,
		"mke2fs -q g 4M; truncate -s 3M g; qemu-img create -f qcow2 -F raw -b g f 4M":  QCOW2,
	} {
		shell(t, "rm -f f g; "+script)
		if err := checked(t, "f", format, true); err != nil {
			t.Errorf("%s: %v", script, err)
		}
	}
}

func TestOpen_FindsTheBackingFileThatQEMUFinds(t *testing.T) {
	withBase(t)
	shell(t, `mkdir -p store/v2 site; mv base store; truncate -s 1M site/base; ln -s ../store/v2 site/current
		qemu-img create -f qcow2 -F raw -b ../base store/v2/relative
		qemu-img create -f qcow2 -F raw -b "$PWD/site/current/../base" store/v2/absolute`)
	want, err := os.Stat("store/base")
	must(t, err)
	for _, path := range []string{"site/current/relative", "site/current/absolute", "site/current/../v2/relative"} {
		disk, err := Open(path, QCOW2)
		must(t, err)
		if got, err := disk.Layers[1].File.Stat(); err != nil || !os.SameFile(got, want) {
			t.Errorf("%s has the backing file %s (%v)", path, disk.Layers[1].File.Name(), err)
		}
		must(t, disk.Close())
	}
}
