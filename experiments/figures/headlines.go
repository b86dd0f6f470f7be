package main

import (
	"errors"
	"fmt"
)

// headlines returns the figures of the README.
func headlines(kept results) (string, error) {
	var errs []error
	figure := func(name, condition string, c cell) string {
		text := c(where(kept[name].Rows, condition))
		if text == "" {
			errs = append(errs, fmt.Errorf("%s.json has no figure for %s", name, condition))
		}
		return text
	}
	const writer, restarts = "order=sequential;vcpus=1;method=", "arm=checkpoints and restarts"
	pause, lost, took := median("pause_ms"), median("lost_ms"), median("values")
	return fmt.Sprintf(`- A checkpoint pauses one guest for %s ms, and eight on those processors for %s ms each.
- A guest that rewrites 512 MiB at full speed loses %s ms of work to a checkpoint, %s ms with a copy in the pause, and
  %s ms to QEMU's background snapshot.
- A guest of 4 GiB answers %s ms after the command to restart it. QEMU's mapped-ram needs %s ms.
- In %s checkpoints and %s restarts, %s of %s datagrams were lost, duplicated or reordered.
- After a node dies, four guests answer again in %s s, with the default lease of 10 s.
`,
		figure("floor", "case=one guest", pause), figure("floor", "case=8 guests", pause),
		figure("lostwork", writer+"auto", lost), figure("lostwork", writer+"stop", lost),
		figure("lostwork", writer+"background-snapshot", lost),
		figure("restart", "arm=restart --lazy;memory_mib=4096", took),
		figure("restart", "arm=mapped-ram;memory_mib=4096", took),
		figure("loss", restarts, largest("checkpoints")), figure("loss", restarts, largest("restarts")),
		figure("loss", restarts, sum("lost", "doubled", "reordered")), figure("loss", restarts, sum("sent")),
		figure("recovery", "lease_s=10", median("answered_s"))), errors.Join(errs...)
}
