package given

import (
	"crypto/sha256"
	"fmt"

	"fermata/cmd/internal/batch/order"
	"fermata/protocol/fault"
)

// The entries that tell the turns of a loop apart.
const (
	turnEntry = "$" + order.Variable
	lineEntry = "the command line"
	dirEntry  = "the directory"
)

// AddTurn adds the name of a turn, which may be empty, with its directory and its command line.
func (d Digests) AddTurn(name, dir string, line []byte) {
	if name != "" {
		d[turnEntry] = fmt.Sprintf("%+q", name)
	}
	d[dirEntry] = fmt.Sprintf("%+q", Resolved(dir))
	d[lineEntry] = fmt.Sprintf("%x", sha256.Sum256(line))
}

// CheckTurn fails if the saved command, which was given before, is another one or another turn of a loop.
func (d Digests) CheckTurn(before Digests) error {
	if was, is := before[turnEntry], d[turnEntry]; was != "" && is != "" && was != is {
		return fault.WithHint(
			fault.New(fault.Mismatch, "the key belongs to a saved command whose %s was %s, not %s", order.Variable, was, is),
			"give each turn its own --key, skip the turns before the saved one, or add --fresh to discard it")
	}
	const hint = "repeat that command to continue it, give this one its own --key, or add --fresh to discard the saved one"
	if was := before[dirEntry]; was != "" && was != d[dirEntry] { // its results would go there
		return fault.WithHint(fault.New(fault.Mismatch, "the key belongs to a command that was saved in %s", was), hint)
	}
	if before[lineEntry] != d[lineEntry] {
		return fault.WithHint(fault.New(fault.Mismatch, "the key belongs to a saved command with another command line"), hint)
	}
	return nil
}
