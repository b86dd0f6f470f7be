package main

import (
	"errors"
	"fmt"
)

// headlines returns the figures of the README.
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
	pause, lost, took := median("pause_ms"), median("lost_ms"), median("values")
	list := fmt.Sprintf(
		`- A checkpoint pauses one idle guest for %s ms. Eight that exchange datagrams pause for %s ms each.
- A guest with one vCPU that rewrites 512 MiB at random and at full speed loses %s ms of work to a checkpoint,
  %s ms if it is paused for the copy, and %s ms to QEMU's background snapshot.
- A guest with 4 GiB of data that writes 20 MiB/s answers %s ms after a lazy restart from the page cache begins,
  and has all its memory after %s s. With QEMU's mapped-ram, it answers after %s s.
- In %s checkpoints and %s restarts of two guests, %s of %s datagrams were lost, duplicated or reordered.
- After a node dies, four idle guests answer again in %s s, with the default lease of 10 s.
`,
		figure("floor", "case=one guest", pause), figure("floor", "case=8 guests", pause),
		figure("lostwork", writer+"auto", lost), figure("lostwork", writer+"stop", lost),
		figure("lostwork", writer+"background-snapshot", lost),
		figure("restart", "arm=restart --lazy;memory_mib=4096", took),
		figure("restart", "arm=restart, until all is loaded;memory_mib=4096", medianIn(1000, "values")),
		figure("restart", "arm=mapped-ram;memory_mib=4096", medianIn(1000, "values")),
		figure("loss", restarts, largest("checkpoints")), figure("loss", restarts, largest("restarts")),
		figure("loss", restarts, sum("lost", "doubled", "reordered")), figure("loss", restarts, sum("sent")),
		figure("recovery", "lease_s=10", median("answered_s")))
	return list + "\nThese runs began at a load average of at most " + number(load) + ".\n", errors.Join(errs...)
}
