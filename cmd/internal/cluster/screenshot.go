package cluster

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/internal/atomicfile"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func newClusterScreenshotCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:   "screenshot CLUSTER GUEST [FILE]",
		Short: "Save the screen of a guest as a picture",
		Long: `Save the screen of a guest as a PNG picture. It shows what the firmware, a boot
loader or a guest without a serial console has printed.

FILE is CLUSTER-GUEST.png by default, and - is standard output. The command
replaces an earlier picture, but no other file.`,
		Example:           "  fermata cluster screenshot sim g1",
		Args:              verb.Names("CLUSTER", "GUEST", "[FILE]"),
		ValidArgsFunction: o.completeGuests,
		RunE: func(c *cobra.Command, args []string) error {
			doc := view.Screenshot{Cluster: args[0], Guest: args[1], File: args[0] + "-" + args[1] + ".png"}
			if len(args) > 2 {
				doc.File = args[2]
			}
			if doc.File == "-" && isTerminal(o.Env.Stdout) {
				return app.Usagef("standard output is a terminal; give the name of a file")
			}
			return o.Call(c.Context(), "take a screenshot of "+doc.Cluster+"/"+doc.Guest, func(conn *remote.Conn) error {
				reply, err := conn.Screenshot(c.Context(), &api.ScreenshotRequest{Cluster: doc.Cluster, Guest: doc.Guest})
				if err != nil {
					return err
				}
				if doc.File == "-" {
					_, err = o.Env.Stdout.Write(reply.GetPng())
					return err
				}
				if err := savePicture(doc.File, reply.GetPng()); err != nil {
					return err
				}
				return o.Print(doc)
			})
		},
	})
}

// savePicture gives the file its name when it is complete.
func savePicture(path string, png []byte) error {
	if info, err := os.Lstat(path); err == nil && (!info.Mode().IsRegular() || filepath.Ext(path) != ".png") {
		return fault.New(fault.Exists, "%s exists and is no PNG file; choose another name", path)
	}
	err := atomicfile.Write(path, png, atomicfile.Options{})
	if failed, ok := errors.AsType[*fs.PathError](err); ok && failed.Op == "create" {
		return fault.Wrap(fault.Invalid, err, "")
	}
	return err
}
