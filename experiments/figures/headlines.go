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
	const live, restarts = "method=fermata-live-first;", "arm=checkpoints and restarts"
	pause := median("pause_ms")
	text := fmt.Sprintf(`- A checkpoint pauses one guest of 512 MiB for %s ms, and one of 4 GiB for %s ms. QEMU's own
  background snapshot pauses the larger one for %s ms.
- Eight busy guests that share those processors pause for %s ms each.
- In %s checkpoints and %s restarts, %s of %s datagrams were lost, duplicated or reordered.
- After a node dies, four guests answer again in %s s, with the default lease of 10 s.
`,
		figure("pause", live+small, pause), figure("pause", live+large, pause),
		figure("pause", "method=background-snapshot;"+large, pause),
		figure("cut", "nodes=2;guests=8;cut=coloured;slow_node=false", pause),
		figure("loss", restarts, largest("checkpoints")), figure("loss", restarts, largest("restarts")),
		figure("loss", restarts, sum("lost", "doubled", "reordered")), figure("loss", restarts, sum("sent")),
		figure("recovery", "lease_s=10", median("answered_s")))
	if _, measured := kept["lostwork"]; measured {
		const writer = "order=sequential;vcpus=1;method="
		lost := median("lost_ms")
		text = fmt.Sprintf(`- A guest that rewrites 512 MiB sequentially at full speed loses %s ms of work to a
  checkpoint, and %s ms to QEMU's background snapshot.
`, figure("lostwork", writer+"auto", lost), figure("lostwork", writer+"background-snapshot", lost)) + text
	}
	return text, errors.Join(errs...)
}
