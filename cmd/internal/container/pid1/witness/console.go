package witness

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// openConsole returns a file that blocks. Only then does the kernel keep other writers out until a write is whole.
func openConsole(path string) (*os.File, error) {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// send returns when the serial port has passed frames on to QEMU's log. It never gives up, because the SDKs ignore
// errors. A signal may cut a write short, and a program may hang the terminal up.
func (w *Witness) send(frames []byte) {
	for {
		fd := int(w.console.Fd())
		if n, _ := unix.Write(fd, frames); n == len(frames) && drain(fd) == nil {
			return
		}
		time.Sleep(10 * time.Millisecond)
		if again, err := openConsole(w.Console); err == nil {
			_ = w.console.Close() // all is written again
			w.console = again
		}
	}
}

// drain waits until the driver's buffer and the port's own are empty. tcdrain would need the terminal's foreground.
func drain(fd int) error {
	for {
		state, err := unix.IoctlGetUint32(fd, unix.TIOCSERGETLSR)
		if err != nil || state&unix.TIOCSER_TEMT != 0 {
			return err
		}
		time.Sleep(time.Millisecond)
	}
}
