// Package blockowner finds the files to which parts of a disk image belong. It knows ext2, ext3 and ext4, on the whole
// disk or in a partition, and leaves the work to debugfs(8).
package blockowner

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"

	"fermata/imageio/extent"
)

// Journal stands for the file system's own journal, which has no path.
const Journal = "the journal"

// The inodes without a name (fs/ext4/ext4.h in Linux).
var special = map[int64]string{2: "/", 8: Journal}

// numbersInRequest keeps a request within the 8 KiB that debugfs reads as a line.
const numbersInRequest = 500

// Debugfs is the path of that program.
type Debugfs string

// Find looks for debugfs, also where only root's PATH leads.
func Find() (Debugfs, error) {
	for _, name := range []string{"debugfs", "/usr/sbin/debugfs", "/sbin/debugfs"} {
		if found, err := exec.LookPath(name); err == nil {
			return Debugfs(found), nil
		}
	}
	return "", errors.New("debugfs is missing; install e2fsprogs")
}

// Files returns for each part of a raw image the files and directories that have a block in it, as paths in their file
// system. It changes the image: like a mount, it replays the journal.
func (d Debugfs) Files(ctx context.Context, image *os.File, parts []extent.Extent) ([][]string, error) {
	files := make([][]string, len(parts))
	for i, part := range parts {
		fs := fileSystem{d, image, volumeAt(image, part.Off)}
		block, err := fs.blockBytes()
		if err != nil {
			return nil, err
		}
		var blocks []int64
		for b := (part.Off - fs.start) / block; b*block < part.End()-fs.start; b++ {
			blocks = append(blocks, b)
		}
		if files[i], err = fs.owners(ctx, blocks); err != nil {
			return nil, err
		}
	}
	return files, nil
}

// number reads a little-endian number. What cannot be read is zero, which is no magic number.
func number(image io.ReaderAt, at int64, size int) int64 {
	var b [8]byte
	_, _ = image.ReadAt(b[:size], at)
	return int64(binary.LittleEndian.Uint64(b[:]))
}

// volumeAt returns the beginning of the last partition before an offset, or 0. For the tables, see sections 5.2 and 5.3
// of the UEFI specification.
func volumeAt(image io.ReaderAt, offset int64) (start int64) {
	const sector, mbrMagic, gptMagic = 512, 0xaa55, 0x5452415020494645
	var first, stride, entries int64
	size := 4
	switch {
	case number(image, sector, 8) == gptMagic:
		first, stride = number(image, sector+72, 8)*sector+32, number(image, sector+84, 4)
		entries, size = min(number(image, sector+80, 4), 1024), 8
	case number(image, 510, 2) == mbrMagic:
		first, stride, entries = 446+8, 16, 4
	}
	for i := range entries {
		if at := number(image, first+i*stride, size) * sector; at <= offset {
			start = max(start, at)
		}
	}
	return start
}

// fileSystem begins at an offset of an image.
type fileSystem struct {
	debugfs Debugfs
	image   *os.File
	start   int64
}

// superblock is the offset of struct ext4_super_block.
const superblock = 1024

func (fs fileSystem) blockBytes() (int64, error) {
	shift := number(fs.image, fs.start+superblock+24, 4)
	if number(fs.image, fs.start+superblock+56, 2) != 0xef53 || shift > 6 {
		return 0, errors.New("it has no ext4 file system there")
	}
	return 1024 << shift, nil
}

func (fs fileSystem) owners(ctx context.Context, blocks []int64) (files []string, _ error) {
	const needsRecovery = 4 // in s_feature_incompat
	if number(fs.image, fs.start+superblock+96, 4)&needsRecovery != 0 {
		if _, err := fs.run(ctx, "-w", "journal_run\n"); err != nil {
			return nil, err
		}
	}
	owners, err := fs.table(ctx, "icheck", blocks)
	if err != nil {
		return nil, err
	}
	if len(owners) == 0 { // debugfs has the status 0 even then
		return nil, errors.New("debugfs cannot read its file system")
	}
	var inodes []int64
	for _, owner := range slices.Compact(owners) {
		if inode, err := strconv.ParseInt(owner, 10, 64); special[inode] != "" {
			files = append(files, special[inode])
		} else if err == nil { // or the block is free, or has tables
			inodes = append(inodes, inode)
		}
	}
	names, err := fs.table(ctx, "ncheck", inodes)
	for _, name := range names {
		files = append(files, strings.ToValidUTF8(path.Clean(name), "\uFFFD"))
	}
	return slices.Compact(slices.Sorted(slices.Values(files))), err
}

// table returns the second column of what a command prints for some numbers.
func (fs fileSystem) table(ctx context.Context, command string, numbers []int64) (column []string, _ error) {
	var requests strings.Builder
	for some := range slices.Chunk(numbers, numbersInRequest) {
		requests.WriteString(command + " " + strings.Trim(fmt.Sprint(some), "[]") + "\n")
	}
	out, err := fs.run(ctx, "-cn", requests.String()) // after a crash, bitmaps and checksums may be wrong
	for line := range strings.SplitSeq(out, "\n") {
		if key, value, found := strings.Cut(line, "\t"); found && strings.Trim(key, "0123456789") == "" {
			column = append(column, value)
		}
	}
	return column, err
}

func (fs fileSystem) run(ctx context.Context, flags, requests string) (string, error) {
	cmd := exec.CommandContext(ctx, string(fs.debugfs), flags, "-f", "-", fmt.Sprint("/proc/self/fd/3?offset=", fs.start))
	cmd.Stdin, cmd.ExtraFiles = strings.NewReader(requests), []*os.File{fs.image}
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("debugfs: %w", err)
	}
	return string(out), nil
}
