package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"strings"
)

const demoScript = "lammps"

// demo leads LAMMPS through a time limit and the loss of a node, and compares its files with those of a native run.
func demo(ctx context.Context, d desk, o options, out io.Writer) error {
	say := func(format string, args ...any) { _, _ = fmt.Fprintf(out, "\n== "+format+"\n", args...) }
	s := o.scripts[0]
	say("A user has this job.sh, which knows nothing of Fermata:\n%s", s.files[0].Data)
	say("It first runs on the nodes themselves.")
	native, err := d.natively(ctx, s)
	if err != nil {
		return err
	}
	say("Now it runs in guests, meets its time limit, and loses a node. The batch script is:\n%s",
		strings.ReplaceAll(d.batchOf(s), "\n#\n", "\n"))
	o.requeues, o.ways, o.inOrder = 1, []way{timeLimit, lostNode}, true
	inGuests, err := d.compare(ctx, s, native, o.plan)
	if err != nil {
		return err
	}
	say("The job has printed:\n%s",
		milestoneLine.ReplaceAllString(inGuests.files[d.dir()+"/slurm-"+inGuests.ids[0]+".out"].Content, ""))
	say("Its files, output and status are those of the native run. These two are equal byte for byte:")
	for _, name := range []string{"melt.lammpstrj", "final.data"} {
		got, want := inGuests.files[d.dir()+"/"+name].Content, native.files[d.dir()+"/"+name].Content
		if got != want || got == "" {
			return fmt.Errorf("%s has %d bytes that differ from the %d of the native run", name, len(got), len(want))
		}
		_, _ = fmt.Fprintf(out, "%x  %s, %d bytes\n", sha256.Sum256([]byte(got)), name, len(got))
	}
	return nil
}
