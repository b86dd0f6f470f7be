package filetype_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"fermata/vmm/filetype"
)

// file returns a file of size bytes, which are zeros except at some offsets.
func file(t *testing.T, size int, at map[int]string) filetype.File {
	t.Helper()
	data := make([]byte, size)
	for offset, content := range at {
		copy(data[offset:], content)
	}
	f, err := filetype.Read("f", bytes.NewReader(data), int64(size))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func says(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestCheckWhole_ComparesTheSizeWithTheContent(t *testing.T) {
	const size = 128 * 512
	for what, at := range map[string]map[int]string{
		"its last partition needs 65536": {446: "\x80", 450: "\x83", 454: "\x08", 458: "\x78", 510: "\x55\xaa"},
		"last partition needs 65536": {
			450: "\xee", 454: "\x01\x00\x00\x00\xff\xff\xff\xff", 510: "\x55\xaaEFI PART", 584: "\x02", 592: "\x80",
			596: "\x80", 1024: "type", 1064: "\x7f",
		},
		"ISO 9660 file system needs 65536": {32768: "\x01CD001", 32848: "\x20", 32896: "\x00\x08"},
		"XFS file system needs 65536":      {0: "XFSB", 6: "\x10", 15: "\x10"},
		"SquashFS file system needs 65536": {0: "hsqs", 28: "\x04", 42: "\x01"},
	} {
		says(t, file(t, size, at).CheckWhole(), "")
		says(t, file(t, size-512, at).CheckWhole(), what)
	}
	says(t, file(t, 512, map[int]string{446: strings.Repeat("code", 16), 510: "\x55\xaa"}).CheckWhole(), "")
}

func TestCheckRaw_NamesTheProgramThatUnpacks(t *testing.T) {
	for magic, want := range map[string]string{
		"\xfd7zXZ": "unxz", "\x28\xb5\x2f\xfd": "unzstd", "BZh9": "bunzip2", "PK\x03\x04": "unzip", "\xfa\xf4": "",
	} {
		says(t, file(t, 512, map[int]string{0: magic}).CheckRaw(true), want)
	}
}

func TestBootFiles(t *testing.T) {
	header := map[int]string{0x1f1: "\x01", 0x1f4: "\x40", 0x202: "HdrS\x0f\x02"} // two sectors and 1024 bytes
	linux, gzip := file(t, 2048, header), file(t, 99, map[int]string{0: "\x1f\x8b\x08"})
	elf, empty := file(t, 99, map[int]string{0: "\x7fELF", 18: "\x3e"}), file(t, 0, nil)
	says(t, linux.CheckKernel(), "")
	says(t, elf.CheckKernel(), "")
	says(t, file(t, 2000, header).CheckKernel(), "is truncated")
	says(t, gzip.CheckKernel(), "name it as the initrd")
	says(t, empty.CheckKernel(), "empty")
	says(t, file(t, 99, map[int]string{0: "MZ", 0x38: "ARM\x64"}).CheckKernel(), "arm64")
	says(t, linux.CheckInitrd(t.Context(), elf), "") // a module for Xen
	says(t, linux.CheckInitrd(t.Context(), linux), "a Linux kernel, not a RAM disk")
	says(t, empty.CheckInitrd(t.Context(), linux), "empty")
}

func TestCheckRaw_TakesAProgramAsData(t *testing.T) {
	program := file(t, 99, map[int]string{0: "\x7fELF"})
	says(t, program.CheckRaw(true), "")
	says(t, program.CheckRaw(false), "a program")
}

func TestCheckKernel_ComparesAnELFFileWithItsSegments(t *testing.T) {
	for _, header := range []map[int]string{
		{0: "\x7fELF\x01", 18: "\x03", 28: "\x40", 42: "\x20\x00\x01", 64: "\x01", 69: "\x01", 81: "\x02"},
		{0: "\x7fELF\x02", 18: "\x3e", 32: "\x40", 54: "\x38\x00\x01", 64: "\x01", 73: "\x01", 97: "\x02"},
	} {
		says(t, file(t, 768, header).CheckKernel(), "")
		says(t, file(t, 767, header).CheckKernel(), "the kernel needs 768")
	}
}

func TestBootFiles_AreNotLongText(t *testing.T) {
	symbols := file(t, 1<<16, map[int]string{0: strings.Repeat("ffffffff81000000 T _text\n", 3000)})
	says(t, symbols.CheckKernel(), `text that begins with "ffffffff81000000 T _text"`)
	says(t, checkInitrd(t, []byte(strings.Repeat("CONFIG_X86=y\n", 9000))), "text that begins with")
	says(t, symbols.CheckRaw(true), "")
}

func FuzzChecks(f *testing.F) {
	for _, archive := range archives(f) {
		f.Add(archive)
	}
	f.Add([]byte("QFI\xfb"))
	f.Add(append(make([]byte, 510), "\x55\xaaEFI PART"...))
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := filetype.Read("f", bytes.NewReader(data), int64(len(data)))
		if err != nil {
			t.Fatal(err)
		}
		_, _, _ = got.CheckWhole(), got.CheckKernel(), checkInitrd(t, data) // none may panic
		if got.CheckRaw(false) == nil && got.CheckQCOW2() == nil {
			t.Error("it passes as both formats")
		}
	})
}
