package qemu_test

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/vmm/qemu"
)

// echoDisk returns a boot sector that prints "!" on the serial port, and then each byte that it receives, plus one.
func echoDisk(t *testing.T) string {
	t.Helper()
	sector := make([]byte, 1<<20)
	copy(sector, []byte{
		0xb0, ' ', //       mov $' ', %al
		0xba, 0xf8, 0x03, // send: mov $0x3f8, %dx
		0xfe, 0xc0, //      inc %al
		0xee,       //      out %al, %dx
		0xb2, 0xfd, //      mov $0xfd, %dl
		0xec,       //      poll: in %dx, %al
		0xa8, 0x01, //      test $1, %al
		0x74, 0xfb, //      jz poll
		0xb2, 0xf8, //      mov $0xf8, %dl
		0xec,       //      in %dx, %al
		0xeb, 0xee, //      jmp send
	})
	sector[510], sector[511] = 0x55, 0xaa
	path := filepath.Join(t.TempDir(), "echo.img")
	must(t, os.WriteFile(path, sector, 0o600))
	return path
}

func TestConsole_TakesInputAndLogsWithOrWithoutAReader(t *testing.T) {
	c := smallConfig(t, "a")
	c.Kernel, c.Disks = "", []qemu.Disk{{Name: "d", Path: echoDisk(t), Format: qemu.Raw}}
	m := launch(t, c)
	must(t, m.Continue(t.Context()))
	awaitLines(t, m, m.ConsolePath(), "!", 1)
	for _, typed := range [][2]string{{"HAL", "IBM"}, {"012", "123"}} {
		conn, err := m.DialConsole(t.Context())
		must(t, err)
		must(t, conn.SetDeadline(time.Now().Add(budget)))
		_, err = io.WriteString(conn, typed[0])
		must(t, err)
		got := make([]byte, 3)
		_, err = io.ReadFull(conn, got)
		must(t, err)
		must(t, conn.Close())
		if string(got) != typed[1] {
			t.Errorf("typed %s, got %s", typed[0], got)
		}
	}
	awaitLines(t, m, m.ConsolePath(), "!IBM123", 1)
}

func TestKeyboard_LeavesTheLogExact(t *testing.T) {
	c := smallConfig(t, "a")
	c.Kernel, c.Disks = "", []qemu.Disk{{Name: "d", Path: echoDisk(t), Format: qemu.Raw}}
	m := launch(t, c)
	must(t, m.Continue(t.Context()))
	awaitLines(t, m, m.ConsolePath(), "!", 1)
	want := "!"
	for range 3 {
		keyboard, err := m.DialKeyboard(t.Context())
		must(t, err)
		must(t, keyboard.SetDeadline(time.Now().Add(budget)))
		for _, key := range []byte(strings.Repeat("HAL", 1000)) {
			_, err = keyboard.Write([]byte{key})
			must(t, err)
		}
		want += strings.Repeat("IBM", 1000)
		awaitLines(t, m, m.ConsolePath(), want, 1)
		must(t, keyboard.Close())
	}
}
