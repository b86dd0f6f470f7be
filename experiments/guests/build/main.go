// Build makes the kernel and the initial RAM disk that the guests of the demo and the
// tests boot from. The kernel is Debian's own. The RAM disk is composed of Debian
// packages and of the programs in experiments/guests/programs. Packages are downloaded
// and unpacked below the output directory; nothing is installed on the host.
//
//	go run ./experiments/guests/build [-o DIR]
//
// The output directory (default build/guest under the module's root) then holds
//
//	vmlinuz           the kernel of the package linux-image-*-cloud-amd64, unmodified
//	modules/          its modules, so that containers can boot it
//	initrd.img        busybox, virtio modules, Open MPI, QEMU's guest agent and our programs
//	initrd-apps.img   the same, and HPC Challenge, Redis and its client
//	initrd-disks.img  busybox, modules for disks and file systems, and programs that use disks
//	initrd-small.img  busybox, virtio modules, canary and dirty
//	jacobi            the guests' MPI program
//	canary            the guests' sender of numbered datagrams
//	dirty             the guests' writer of memory
//	openmpi/          the guests' Open MPI, for the host
//	native-jacobi     script that runs jacobi on the host, with openmpi/
//	stamp             the digests of all inputs
//	cache/            the downloaded and unpacked packages, and the compiled programs
//
// A second run with the same inputs does nothing. The inputs are this program, the
// sources, the packages, and the host's compiler, C library and busybox.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"fermata/experiments/deb"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "guest build:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("build", flag.ContinueOnError)
	out := flags.String("o", "", "output `directory` (default build/guest under the module's root)")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *out == "" {
		root, err := moduleRoot()
		if err != nil {
			return err
		}
		*out = filepath.Join(root, "build", "guest")
	}
	dir, err := filepath.Abs(*out)
	if err != nil {
		return err
	}
	return build(ctx, dir)
}

func build(ctx context.Context, dir string) error {
	begun := time.Now()
	pkgs, err := resolve(ctx)
	if err != nil {
		return err
	}
	module, err := moduleRoot()
	if err != nil {
		return err
	}
	tool, err := buildTool(ctx, module, filepath.Join(dir, "cache"))
	if err != nil {
		return err
	}
	stamp, err := newStamp(ctx, pkgs, tool)
	if err != nil {
		return err
	}
	if stamp.matches(dir) {
		fmt.Printf("guest image in %s is up to date\n", dir)
		return nil
	}
	if err := stamp.remove(dir); err != nil {
		return err
	}
	root, err := deb.Source{}.Unpack(ctx, filepath.Join(dir, "cache"), pkgs)
	if err != nil {
		return err
	}
	programs, err := compile(ctx, filepath.Join(dir, "cache", "bin"), root, tool)
	if err != nil {
		return err
	}
	image, err := layOut(root, programs)
	if err != nil {
		return err
	}
	if err := writeOutputs(dir, root, programs, image); err != nil {
		return err
	}
	if err := stamp.write(dir); err != nil {
		return err
	}
	size := image.initrdBytes
	fmt.Printf("guest image in %s: initrd %.1f MiB (%.1f MiB unpacked), %.1f s\n",
		dir, mib(size), mib(image.unpackedBytes()), time.Since(begun).Seconds())
	return nil
}

func mib(n int64) float64 { return float64(n) / (1 << 20) }

// moduleRoot returns the nearest directory with a go.mod, from the working directory
// upwards.
func moduleRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			return "", errors.New("this directory is not part of a Go module: run the program inside Fermata's sources")
		}
		dir = parent
	}
}
