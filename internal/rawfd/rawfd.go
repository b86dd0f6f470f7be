// Package rawfd lends the descriptor of a file or socket to a system call. The number that File.Fd returns may be that
// of another file by the time it is used, if somebody closes the file meanwhile.
package rawfd

import "syscall"

// With calls use with the descriptor of c and returns its error. The descriptor stays open until use returns.
func With(c syscall.Conn, use func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var used error
	if err := raw.Control(func(fd uintptr) { used = use(int(fd)) }); err != nil {
		return err
	}
	return used
}
