package cluster

import (
	"encoding/json"
	"fmt"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"fermata/cmd/internal/render"
	"fermata/cmd/internal/upspec"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
)

func newClusterCheckCommand(o *operator) *cobra.Command {
	var files upspec.Files
	c := &cobra.Command{
		Use:   "check -f FILE",
		Short: "Check a specification and print it in full",
		Long: `Check a specification and print it as "fermata cluster create" would send it:
with all defaults, one entry for each guest, and absolute paths. The output is a
valid specification. The command needs no coordinator and changes nothing.

It warns of kernels and disk images on this machine that a node would refuse,
and of containers whose file is missing.

For a Compose file, it prints the specification that the file stands for. It
builds and pulls nothing, and so names all images as those of registries.`,
		Example: `  fermata cluster check -f configs/cluster.yaml
  fermata cluster check -f cluster.yaml -o json | jq '.guests[].memory'`,
		Args: noBareFile,
		RunE: func(c *cobra.Command, _ []string) error {
			s, err := files.Read(c.Context(), o.Env, "")
			if err != nil {
				return err
			}
			warnOfFiles(c.Context(), o.Env, s)
			warnOfMissingImages(o.Env, s)
			files.HideSecrets(o.Env)
			canonical, err := s.Encode()
			if err != nil {
				return err
			}
			if o.Format == render.JSON {
				if canonical, err = asJSON(canonical); err != nil {
					return fmt.Errorf("convert specification: %w", err)
				}
			}
			_, err = o.Env.Stdout.Write(canonical)
			return err
		},
	}
	verb.FileFlags(c.Flags(), &files)
	verb.Require(c, "file")
	return o.Reads(c)
}

// asJSON converts a YAML document to JSON with the same keys.
func asJSON(document []byte) ([]byte, error) {
	var tree map[string]any
	if err := yaml.Unmarshal(document, &tree); err != nil {
		return nil, err
	}
	data, err := json.MarshalIndent(tree, "", "  ")
	return append(data, '\n'), err
}

// noBareFile accepts no argument. The commands of campaigns take their file as one, so users try that here, too.
func noBareFile(c *cobra.Command, args []string) error {
	return fault.WithHint(verb.Names()(c, args), "put -f before a file")
}
