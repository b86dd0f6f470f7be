package monitor

import (
	"bytes"
	"io"
	"os"
)

// ShutdownTrace is the trace event with which QEMU writes the cause of its exit to its log, if it was built with
// the trace backend "log". Other builds ignore it. Events of the monitor are lost while nobody is connected.
const ShutdownTrace = "qemu_system_shutdown_request"

// LoggedPowerOff reports whether the last ShutdownTrace in QEMU's log says that the guest has powered itself off.
func LoggedPowerOff(log string) bool {
	const guestShutdown = " reason=6\n" // the position of guest-shutdown in ShutdownCause (qapi/run-state.json)
	end := endOf(log)
	i := bytes.LastIndex(end, []byte(ShutdownTrace))
	return i >= 0 && bytes.HasPrefix(end[i+len(ShutdownTrace):], []byte(guestShutdown))
}

// endOf returns the end of QEMU's log, or nothing if that cannot be read.
func endOf(log string) []byte {
	const most = 2 << 10 // bytes; enough for an error and the messages that led to it
	f, err := os.Open(log)
	if err != nil {
		return nil
	}
	defer func() { _ = f.Close() }() // we have only read from it
	st, err := f.Stat()
	if err != nil {
		return nil
	}
	b, _ := io.ReadAll(io.NewSectionReader(f, max(0, st.Size()-most), most)) // a part is better than nothing
	return b
}
