package qemu

import (
	"os"

	"fermata/vmm/descriptor"
)

// keptCards holds copies of the sockets of network cards, by the numbers that they have in QEMU. Only Launch adds any.
type keptCards map[int]*os.File

// keep copies the sockets of cards. After an error, it holds none.
func (k *keptCards) keep(cards []NIC) (err error) {
	*k = keptCards{}
	for i, n := range cards {
		if n.Keep == nil {
			continue
		}
		for number, f := range map[int]*os.File{guestFD(i): n.File, keepFD(i): n.Keep} {
			if (*k)[number], err = descriptor.CopyFile(f); err != nil {
				k.close()
				return err
			}
		}
	}
	return nil
}

func (k keptCards) close() {
	for _, f := range k {
		_ = f.Close() // it may be nil or closed
	}
}

// cardFile returns a copy of one of QEMU's sockets.
func (m *Machine) cardFile(number int, name string) (*os.File, error) {
	if kept := m.cards[number]; kept != nil {
		return descriptor.CopyFile(kept)
	}
	return m.proc.TakeFile(number, name)
}
