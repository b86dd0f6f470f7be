package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/view"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// diskRig is a working directory with a repository. Its checkpoint sim@7 has every kind of disk, and the
// file NAME.want has what the guest saw on each.
type diskRig struct{ *testing.T }

func (r diskRig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r diskRig) sh(script string, values ...any) string {
	r.Helper()
	script = fmt.Sprintf(script, values...)
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	if err != nil {
		r.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func (r diskRig) read(file string) []byte {
	r.Helper()
	b, err := os.ReadFile(file)
	r.must(err)
	return b
}

const diskSpec = `name: sim
guests:
  - name: g1
    memory: 128MiB
    disks:
      - {name: stored, image: debian, size: 5MiB}
      - {name: outside, path: DIR/middle, format: qcow2}
      - {name: copied, path: DIR/middle, format: qcow2}
      - {name: old, path: DIR/middle, format: qcow2}
      - {name: fixed, path: DIR/base, format: raw, read_only: true}
      - {name: empty, size: 4MiB}
`

func newDiskRig(t *testing.T) diskRig {
	mustrun.Need(t, mustrun.QEMU, mustrun.Tools)
	r, ctx, dir := diskRig{t}, t.Context(), t.TempDir()
	t.Chdir(dir)
	t.Setenv("FERMATA_REPOSITORY", filepath.Join(dir, "repo"))
	// The overlay holds cluster 1, zeros in cluster 2, and cluster 64, which is beyond the base image.
	r.sh(`seq 100000 >base; truncate -s 3000320 base
		qemu-img create -f qcow2 -F raw -b base middle; qemu-io -c 'write -P 2 2M 4k' middle
		qemu-img create -f qcow2 -F qcow2 -b middle top 5121k
		qemu-io -c 'write -P 3 68k 4k' -c 'write -z 128k 64k' -c 'write -P 4 4M 512' top
		qemu-img convert middle middle.raw; qemu-img convert top stored.want
		for d in outside copied old root; do ln stored.want $d.want; done; cp base fixed.want
		mkdir tree; echo 42 >tree/answer; mke2fs -q -t ext4 -d tree empty.want 4M`)
	whole := r.read("stored.want")
	own, held := make([]byte, len(whole)), make([]byte, 11)
	for _, i := range []int{1, 2, 64} {
		copy(own[i<<16:], whole[i<<16:][:1<<16])
		held[i/8] |= 1 << (i % 8)
	}
	repo, err := repository.Create(ctx, repository.Config{Dir: filepath.Join(dir, "repo")})
	r.must(err)
	type objects map[string][]byte // by kind and name
	commit := func(cluster, spec string, g manifest.Guest, all objects) {
		w, err := repo.NewWriter(repository.WriterConfig{Cluster: cluster, Epoch: 7, Node: "n1"})
		r.must(err)
		for key, content := range all {
			ref, err := w.PutBytes(ctx, content)
			r.must(err)
			kind, name, _ := strings.Cut(key, " ")
			g.Objects = append(g.Objects, manifest.Object{Kind: manifest.Kind(kind), Name: name, ID: ref.ID, SizeBytes: uint64(ref.Size)})
		}
		stored, err := w.Finish(ctx)
		r.must(err)
		r.must(repo.Commit(ctx, &manifest.Manifest{Cluster: cluster, Epoch: 7, Spec: []byte(spec), Packs: stored.Packs, Guests: []manifest.Guest{g}}))
	}
	file := func(disk, name string) manifest.File {
		b := r.read(name)
		return manifest.File{Disk: disk, Path: filepath.Join(dir, name), SizeBytes: uint64(len(b)), SHA256: fmt.Sprintf("%x", sha256.Sum256(b))}
	}
	commit("sim", strings.ReplaceAll(diskSpec, "DIR", dir), manifest.Guest{Name: "g1", Files: []manifest.File{
		file("outside", "middle"), file("outside", "base"), file("copied", "middle"), file("copied", "base"), file("fixed", "base"),
	}}, objects{
		"disk-base stored": r.read("middle.raw"), "disk-data stored": own, "disk-map stored": held,
		"disk-data outside": own, "disk-map outside": held, "disk copied": r.read("top"), "disk old": r.read("top"),
		"disk-data empty": r.read("empty.want"), "disk-map empty": bytes.Repeat([]byte{0xff}, 8),
	})
	commit("job", "{name: job, guests: [{name: g1, node: n1, adopt: /run/qmp}]}", manifest.Guest{
		Name: "g1", Machine: fmt.Appendf(nil, `{"disks":[{"name":"root","images":[{"format":"qcow2"},{"format":"qcow2","path":"%s/middle"}]}]}`, dir),
	}, objects{"disk-data root": whole, "disk-map root": append(bytes.Repeat([]byte{0xff}, 10), 1)})
	return r
}

// exports exports a disk and checks the image. args begin with checkpoint, guest and disk.
func (r diskRig) exports(args string) view.DiskExport {
	r.Helper()
	e := document[view.DiskExport](r.T, strings.Fields("checkpoints disk export "+args)...)
	if r.sh("qemu-img convert -f %s %s got; cmp got %s.want", e.Format, e.File, e.Disk); e.Format == "qcow2" {
		r.sh("qemu-img check %s", e.File)
	}
	return e
}

func (r diskRig) refuses(args string, class fault.Class, says string) {
	r.Helper()
	if got := fermata(r.T, nil, strings.Fields("checkpoints disk export "+args)...); got.status != class.ExitCode() || !strings.Contains(got.stderr, says) {
		r.Errorf("%s: %+v, want class %s and %q", args, got, class, says)
	}
}

// serves serves a disk of sim@7 while a script runs, in which $disk is its URI.
func (r diskRig) serves(disk, script string) string {
	r.Helper()
	ctx, cancel := context.WithCancel(r.Context())
	out, stdout := io.Pipe()
	ended := make(chan error)
	go func() {
		err := run(ctx, &app.Env{Args: strings.Fields("checkpoints disk serve -o json sim@7 g1 " + disk), Stdout: stdout, Stderr: r.Output(), Getenv: os.Getenv})
		ended <- errors.Join(err, stdout.Close())
	}()
	var server view.DiskServer
	defer func() {
		cancel()
		r.must(<-ended)
		r.sh("test ! -e %s", filepath.Dir(server.Socket))
	}()
	r.must(json.NewDecoder(out).Decode(&server))
	return r.sh("test $(stat -c %%a %s) = 600; disk='%s'; %s", server.Socket, server.URI, script)
}

func TestDisk_EveryKind(t *testing.T) {
	r := newDiskRig(t)
	for _, disk := range []string{"stored", "outside", "copied", "fixed", "empty"} {
		r.exports("sim@7 g1 " + disk + " -f raw")
		r.exports("sim@7 g1 " + disk + " -f qcow2")
		r.serves(disk, `qemu-img compare -f raw -F raw "$disk" `+disk+".want")
	}
	r.sh("test $(du -k sim@7-g1-stored.raw | cut -f1) -lt 1024")
	if got := r.serves("empty", `qemu-img convert -f raw "$disk" copy; debugfs -R 'cat answer' copy 2>/dev/null`); got != "42\n" {
		t.Errorf("the file on the disk contains %q", got)
	}
	// The same as qemu-nbd --connect, but without a device of the kernel. It ends with its only client.
	r.serves("stored", `qemu-nbd --fork --read-only -f raw -k "$PWD/s" "$disk"; qemu-img compare -f raw -F raw "nbd+unix://?socket=$PWD/s" stored.want`)
	r.serves("empty", `! qemu-io -f raw -c 'write 0 512' "$disk"`)
	r.refuses("sim@7 g1 swap", fault.NotFound, "it has stored, outside")
	r.refuses("sim@7 g1 old", fault.Invalid, "--base")
	r.exports("sim@7 g1 old --base middle")

	r.serves("outside", `cp base moved; printf x | dd of=base conv=notrunc; ! qemu-io -r -f raw -c 'read 0 512' "$disk"`)
	r.refuses("sim@7 g1 outside out", fault.Mismatch, "base has other content")
	r.exports("sim@7 g1 outside out --base moved")
}

func TestDisk_PutsAnAdoptedDiskBack(t *testing.T) {
	r := newDiskRig(t)
	// The backing file has changed since the checkpoint, also where the disk had a hole.
	r.sh("qemu-io -c 'write -P 9 0 4k' -c 'write -P 9 1M 4k' middle; qemu-io -c 'write -P 9 68k 4k' top; chmod 640 top; ln -s top link")
	r.refuses("job@7 g1 root link", fault.Exists, "--overwrite")
	r.refuses("job@7 g1 root base --overwrite", fault.Invalid, "is a base image")
	if e := r.exports("job@7 g1 root link --overwrite"); filepath.Base(e.Backing) != "middle" {
		t.Errorf("%+v, want the backing file that the disk had", e)
	}
	r.sh("test -L link; test $(stat -c %%a top) = 640; test $(stat -c %%s top) -le %d", (5+3)<<16) // tables, and three clusters

	r.sh("mv middle moved")
	r.refuses("job@7 g1 root", fault.Invalid, "-f qcow2")
	r.exports("job@7 g1 root --base moved")
	r.exports("job@7 g1 root alone -f qcow2")
	r.sh("qemu-img rebase -u -F qcow2 -b moved alone; qemu-img compare alone root.want") // as libvirt would open it

	// A damaged checkpoint leaves the old file as it was.
	r.sh(`cp top before; for p in $(find repo -type f -size +100k); do chmod u+w $p; dd if=/dev/zero of=$p bs=4k seek=4 count=8 conv=notrunc; done`)
	r.refuses("job@7 g1 root top -f raw --overwrite", fault.Corrupt, "")
	r.sh("cmp top before; test ! -e top.part")
}

func TestDisk_ToABlockDevice(t *testing.T) {
	r := newDiskRig(t)
	r.sh("yes | head -c 5121k >volume")
	device := mustrun.WritableLoopDevice(t, "volume")
	r.refuses("sim@7 g1 empty --overwrite -f raw "+device, fault.Mismatch, "resize")
	r.refuses("sim@7 g1 stored --overwrite "+device, fault.Invalid, "-f raw")
	r.exports("sim@7 g1 stored --overwrite -f raw " + device)
}
