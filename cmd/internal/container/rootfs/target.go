package rootfs

import "os"

// Edition says whose result a conversion must give. Checkpoints refer to an image by its content, so one that a purge
// has removed must be made again byte for byte.
type Edition int

const (
	// Current differs from First only if a whiteout leads through a link of its own layer, or if padding would more than
	// double the image.
	Current Edition = iota
	// First gives the bytes that the first release with containers gave, also where those were wrong.
	First
)

// Target is where an image goes. Both files are empty, and stay the caller's.
type Target struct {
	Image   *os.File
	Scratch *os.File // gets names, attributes and small files, which need not fit into memory
	Edition Edition
	// DryRun leaves Image empty. It only finds out whether the edition First lacks files.
	DryRun bool
}
