// Extract copies a kernel for "make bundle", with only those modules that containers can need.
//
//	go run ./cmd/internal/container/kernel/extract KERNEL COPY
package main

import (
	"fmt"
	"os"

	"fermata/cmd/internal/container/kernel"
)

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: extract KERNEL COPY")
		os.Exit(2)
	}
	k, err := kernel.Open(os.Args[1])
	if err == nil {
		err = k.CopyTo(os.Args[2])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "extract:", err)
		os.Exit(1)
	}
}
