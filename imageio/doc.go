// Package imageio has no code. The packages below it implement the repository, which FORMAT.md
// specifies. They store images, which are sequences of bytes, and do not interpret them.
//
// Start with repository, which rounds and restarts use to write, commit and read images. Maintenance
// builds on it:
//
//	scrub       finds and repairs damage
//	transfer    copies, exports and imports checkpoints
//	stats       counts and compares
//	baseimage   keeps base images under names
//	prune       deletes checkpoints and frees their space
//	compact     rewrites packs that hold little live data
//
// Package repository consists of these, from the top:
//
//	catalog     which checkpoints exist, and which packs they need
//	tree        images as trees of objects in packs
//	packstore   where packs are kept; change it to keep packs on other storage
//	durable     small files that survive crashes
//	vfs         the contract with the file system, and test doubles that break it
//
// The stored data is defined by object, pack, manifest and frame, and encrypted by seal. Package index
// finds objects in packs. basefile describes base images outside the repository, and overlap counts the
// pages of memory that are also on disks. damage and sentinel define errors, and extent byte ranges.
package imageio
