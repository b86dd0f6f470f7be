package verb

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/checkpointid"
)

// Names accepts exactly one argument for each name in wanted. The last one is optional if
// its name is in brackets. An empty argument is an error: it often comes from an unset
// variable in a script.
func Names(wanted ...string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		for i, w := range wanted {
			optional := strings.HasPrefix(w, "[")
			if i >= len(args) && !optional {
				return fmt.Errorf("%s: %s is missing", c.CommandPath(), w)
			}
			if i < len(args) && strings.TrimSpace(args[i]) == "" {
				return fmt.Errorf("%s: %s is empty", c.CommandPath(), strings.Trim(w, "[]"))
			}
		}
		if len(args) > len(wanted) {
			return fmt.Errorf("%s: unexpected argument %q%s", c.CommandPath(), args[len(wanted)], pluralHint(c, args))
		}
		return nil
	}
}

// CheckpointID accepts one argument, the ID of a checkpoint.
func CheckpointID(c *cobra.Command, args []string) error {
	if err := Names("ID")(c, args); err != nil {
		return err
	}
	return CheckpointIDs(c, args)
}

// CheckpointIDs accepts any number of checkpoint IDs.
func CheckpointIDs(c *cobra.Command, args []string) error {
	for _, id := range args {
		if _, err := checkpointid.Parse(id); err != nil {
			return fmt.Errorf("%s: %w", c.CommandPath(), err)
		}
	}
	return nil
}
