// Command container proves that an MPI job from an OCI image survives the death of all its processes.
//
// It builds an image from Debian's packages, with Open MPI or MPICH and without sshd. An ordinary user runs mpirun from
// it on the two nodes of a lab, and takes a checkpoint. Then the job, the guests and the lab are killed. A second job
// continues from the checkpoint, and its result must equal that of a native run bit for bit.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"

	"fermata/experiments/guests"
	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "container"

func main() { os.Exit(result.Main(name, run)) }

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(stderr)
	build := fs.Bool("build", false, "only build the image, and print its path")
	mpich := fs.Bool("mpich", false, "use MPICH instead of Open MPI")
	guestDir := fs.String("guest-dir", "build/guest", "`directory` with the guests' kernel; the image goes beside it")
	if err := fs.Parse(args); err != nil {
		return &result.UsageError{Err: err}
	} else if fs.NArg() > 0 {
		return &result.UsageError{Err: fmt.Errorf("unexpected argument %q", fs.Arg(0))}
	}
	d := demo{*guestDir, containers.OpenMPI(), "/usr/bin/ssh", stdout, result.Notes(stdout)}
	if *mpich {
		d.recipe, d.openSSH = containers.MPICH(), ""
	}
	if *build {
		image, err := d.recipe.Image(ctx, *guestDir)
		if err == nil {
			_, err = fmt.Fprintln(stdout, image)
		}
		return err
	}
	kernel, _ := guests.ImageFiles(*guestDir)
	if err := result.Need([]string{result.QEMU, labrun.Setpriv, "go", "gcc", "nsenter"}, kernel); err != nil {
		return err
	}
	return d.perform(ctx)
}
