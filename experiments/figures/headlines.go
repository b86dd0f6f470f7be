package main

import (
	"errors"
	"fmt"
)

// headlines returns the figures of the README. They are those of default settings.
func headlines(kept results) (string, error) {
	var errs []error
	var load float64
	figure := func(name, condition string, c cell) string {
		load = max(load, kept[name].Machine.LoadAverage)
		text := c(where(kept[name].Rows, condition))
		if text == "" {
			errs = append(errs, fmt.Errorf("%s.json has no figure for %s", name, condition))
		}
		return text
	}
	const writer, restarts = "order=random;vcpus=1;method=", "arm=checkpoints and restarts"
	pause, lost := median("pause_ms"), median("lost_ms")
	back := func(arm string) string {
		return figure("defaults", "memory_mib=4096;arm="+arm, medianIn(1000, "values"))
	}
	list := fmt.Sprintf(
		`- A checkpoint pauses one idle guest for %s ms. Eight that exchange datagrams pause for %s ms each.
- A guest with one vCPU that rewrites 512 MiB at random and at full speed loses %s ms of work to a checkpoint.
  It pauses for %s ms. It loses %s ms to QEMU's background snapshot.
- A guest with 4 GiB of data answers %s s after a restart from the page cache begins. All its memory has arrived
  after %s s. A QEMU that has nothing to load answers after %s s.
- In %s checkpoints and %s restarts of two guests, %s of %s datagrams were lost, duplicated or reordered.
- With automatic recovery, four idle guests answer again %s s after a node dies.
`,
		figure("floor", "case=one guest", pause), figure("floor", "case=8 guests", pause),
		figure("lostwork", writer+"auto", lost), figure("lostwork", writer+"auto", pause),
		figure("lostwork", writer+"background-snapshot", lost),
		back("restart, first on its node"), back("restart, until all is loaded"), back("bare QEMU, memory in place"),
		figure("loss", restarts, largest("checkpoints")), figure("loss", restarts, largest("restarts")),
		figure("loss", restarts, sum("lost", "doubled", "reordered")), figure("loss", restarts, sum("sent")),
		figure("recovery", "lease_s=10", median("answered_s")))
	return list + "\nThese runs began at a load average of at most " + number(load) + ".\n", errors.Join(errs...)
}
