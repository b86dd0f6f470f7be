// Command fermata-init is the first process of a container's guest, and the ssh and sftp programs in it. The command
// line copies it into the guest's initramfs; see docs/containers.md.
package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"fermata/cmd/internal/container/pid1"
	"fermata/cmd/internal/container/pid1/sshclient"
	"fermata/cmd/internal/container/pid1/sshd"
	"fermata/cmd/internal/container/plan"
)

func main() {
	switch _, noPlan := os.Stat(plan.File); {
	case noPlan != nil: // as the first process of an ordinary container, it would mount and format disks
		fmt.Fprintln(os.Stderr, "fermata-init runs only in the guests that fermata makes of containers")
		os.Exit(2)
	case os.Getpid() == 1:
		pid1.Main()
	case filepath.Base(os.Args[0]) == "ssh":
		os.Exit(sshclient.Main(os.Args[1:]))
	case slices.Equal(os.Args[1:], []string{sshd.FilesArgument}):
		if err := sshd.ServeFiles(); err != nil {
			fmt.Fprintln(os.Stderr, "sftp:", err)
			os.Exit(1)
		}
	default:
		fmt.Fprintln(os.Stderr, "fermata-init is running already")
		os.Exit(2)
	}
}
