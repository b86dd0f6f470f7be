package diskfile

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
	"fermata/vmm/qcow2"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func shell(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// withBase changes to a new directory with the raw image "base". Its data can be compressed, and
// it ends inside a sector.
func withBase(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	t.Chdir(t.TempDir())
	data, rng := make([]byte, 1<<20+700), rand.New(rand.NewPCG(1, 2))
	for i := range data {
		data[i] = byte(rng.IntN(16))
	}
	must(t, os.WriteFile("base", data, 0o600))
}

func TestOpen_ReadsWhatQEMUReads(t *testing.T) {
	const (
		create  = "qemu-img create -f qcow2 "
		convert = "qemu-img convert -f raw -O qcow2 "
		write   = "; qemu-io -t unsafe -c 'write -P 7 3k 5k' -c 'write -z 128k 132k' -c 'write -P 9 5M 70k' -c 'write -z 5M 64k' "
	)
	for name, c := range map[string]struct {
		format Format
		script string
	}{
		"raw":            {Raw, "cp base top; truncate -s 8000001 top"},
		"version 2":      {QCOW2, create + "-o compat=0.10 -F raw -b base top 8M" + write + "top"},
		"small clusters": {QCOW2, create + "-o cluster_size=512 -F raw -b base top 8M" + write + "top"},
		"subclusters":    {QCOW2, create + "-o extended_l2=on -F raw -b base top 8M" + write + "top"},
		"deflate":        {QCOW2, convert + "-c base top"},
		"zstd":           {QCOW2, convert + "-c -o compression_type=zstd,cluster_size=256k base top"},
		"snapshot":       {QCOW2, convert + "base top; qemu-img resize top 8M; qemu-img snapshot -c old top" + write + "top"},
		"short middle":   {QCOW2, "mkdir d;" + create + "-F raw -b ../base d/middle 500k;" + create + "-F qcow2 -b d/middle top 8M" + write + "top"},
	} {
		t.Run(name, func(t *testing.T) {
			withBase(t)
			shell(t, c.script+"; qemu-img convert -O raw top want")
			want, err := os.ReadFile("want")
			must(t, err)
			disk, err := Open("top", c.format)
			must(t, err)
			defer disk.Close()
			for off := 0; off < len(want); off += 99_999 {
				got := bytes.Repeat([]byte{0xff}, 100_000)
				n, err := disk.ReadAt(got, int64(off))
				if !bytes.Equal(got[:n], want[off:min(off+len(got), len(want))]) || (n < len(got)) != (err == io.EOF) {
					t.Fatalf("%d bytes at %d differ from QEMU's (%v)", n, off, err)
				}
			}
			data, err := disk.Data(t.Context())
			if err != nil || data.Bytes() > 2<<20 {
				t.Fatalf("data %v, %v; want the holes left out", data, err)
			}
			for _, format := range []Format{Raw, QCOW2} {
				f, err := os.Create("copy." + string(format))
				must(t, err)
				to, err := Create(f, format, disk.Size(), data)
				must(t, err)
				for e := range data.All() {
					_, err := to.WriteAt(want[e.Off:e.End()], e.Off)
					must(t, err)
				}
				must(t, f.Close())
			}
			shell(t, "cmp copy.raw want; qemu-img check copy.qcow2; qemu-img compare copy.qcow2 want")
		})
	}
}

func TestOpen_RecognisesOnlyWhatIsSafe(t *testing.T) {
	withBase(t)
	shell(t, `qemu-img create -f qcow2 alone 1M; cp alone alone.raw; cp base base.qcow2; qemu-img create -f vmdk vmdk 1M
		qemu-img create -f qcow2 -F raw -b base above`)
	for path, want := range map[string]Format{"base": Raw, "alone": QCOW2, "alone.raw": "", "base.qcow2": "", "vmdk": "", "above": ""} {
		disk, err := Open(path, "")
		if want == "" {
			if !errors.Is(err, ErrAmbiguous) {
				t.Fatalf("%s: %v, want ErrAmbiguous", path, err)
			}
			want = Raw
			disk, err = Open(path, Raw)
		}
		if err != nil || len(disk.Layers) != 1 || disk.Layers[0].Format != want {
			t.Fatalf("%s: %+v, %v; want one file of format %s", path, disk, err, want)
		}
		must(t, disk.Close())
	}
}

func TestOpen_Refuses(t *testing.T) {
	withBase(t)
	shell(t, `mkfifo pipe; qemu-img create -f qcow2 -u -F qcow2 -b ./loop loop 1M; qemu-img create -f qcow2 -o data_file=data split 1M
		qemu-img convert -O qcow2 base half; qemu-img convert -c -O qcow2 base packed; truncate -s 500k half packed
		qemu-img create -f qcow2 -F qcow2 -b packed above`)
	for path, want := range map[string]string{"pipe": "neither a file", "loop": "more than 256", "split": "another file"} {
		if _, err := Open(path, QCOW2); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", path, err, want)
		}
	}
	for _, path := range []string{"half", "above"} {
		disk, err := Open(path, QCOW2)
		must(t, err)
		if _, err := disk.ReadAt(make([]byte, 512), 900<<10); !errors.Is(err, qcow2.ErrDamaged) {
			t.Errorf("read the missing part of %s: %v, want ErrDamaged", path, err)
		}
		must(t, disk.Close())
	}
}

func TestOpen_ExcludesWriters(t *testing.T) {
	withBase(t)
	disk, err := Open("base", Raw)
	must(t, err)
	shell(t, "qemu-io -f raw -c 'write 0 512' base 2>&1 | grep lock")
	must(t, disk.Unchanged())
	shell(t, "echo >>base")
	if err := disk.Unchanged(); !errors.Is(err, ErrInUse) {
		t.Errorf("after a write: %v, want ErrInUse", err)
	}
	must(t, disk.Close())

	writer := exec.Command("qemu-io", "-f", "raw", "base")
	in, err := writer.StdinPipe()
	must(t, err)
	out, err := writer.StdoutPipe()
	must(t, err)
	must(t, writer.Start())
	defer func() { must(t, errors.Join(in.Close(), writer.Wait())) }()
	_, err = bufio.NewReader(out).ReadString('>') // its prompt
	must(t, err)
	if _, err := Open("base", Raw); !errors.Is(err, ErrInUse) {
		t.Errorf("beside a writer: %v, want ErrInUse", err)
	}
}
