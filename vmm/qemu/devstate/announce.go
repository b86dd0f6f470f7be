package devstate

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"

	"fermata/vmm"
)

// Network cards must not announce themselves after a restore: the guest never sent
// those frames, and the state of the network is restored as well. The parameter
// announce-rounds=0 prevents announcements, but triggers a bug in QEMU. If the guest has
// negotiated VIRTIO_NET_F_GUEST_ANNOUNCE, loading virtio-net creates a timer for the
// announcement, and frees it again if there are no rounds (virtio_net_post_load_device
// in hw/net/virtio-net.c). virtio_net_reset stops that timer without checking whether it
// exists. The next reset of the card, by a reboot or by the guest's driver, therefore
// crashes QEMU with SIGSEGV.
//
// To avoid this, we hide the feature from the loading code. That code looks at the lower
// 32 feature bits early in the card's state, and we clear the bit there. A later
// subsection contains all feature bits and sets the card to what the guest has
// negotiated. (Legacy-only cards have no such subsection. Until its next reset, such a
// card assumes that the guest does not support announcements, which is harmless.)
const (
	featureGuestAnnounce = 1 << 21

	virtioNet    = "/virtio-net"
	redHat       = 0x1af4 // PCI vendor of virtio devices
	capabilities = 0x34   // position of the pointer to the first PCI capability
	msix         = 0x11   // ID of the MSI-X capability
)

// withoutAnnouncements returns a copy of the stream in which the guest feature
// VIRTIO_NET_F_GUEST_ANNOUNCE is hidden from the loading code.
func withoutAnnouncements(stream []byte) ([]byte, error) {
	out := slices.Clone(stream)
	err := eachCard(out, func(features []byte) {
		binary.BigEndian.PutUint32(features, binary.BigEndian.Uint32(features)&^featureGuestAnnounce)
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", vmm.ErrUnsupported, err)
	}
	return out, nil
}

// checkCards refuses a stream that withoutAnnouncements would refuse at a restore.
func checkCards(stream []byte) error {
	if err := eachCard(stream, func([]byte) {}); err != nil {
		return fmt.Errorf("%w: %w, so it could not be restored; use a virtio-net-pci card", vmm.ErrUnsavable, err)
	}
	return nil
}

// eachCard calls f with the lower 32 guest feature bits of each virtio-net card in the stream.
func eachCard(stream []byte, f func(features []byte)) error {
	for from := 0; ; {
		i := bytes.Index(stream[from:], []byte(virtioNet))
		if i < 0 {
			return nil
		}
		end := from + i + len(virtioNet)
		from = end
		name, ok := sectionName(stream, end)
		if !ok {
			continue // the bytes are not the name of a section
		}
		at, err := guestFeatures(stream[min(end+8, len(stream)):]) // the state follows instance and version
		if err != nil {
			return fmt.Errorf("state of card %s: %w", name, err)
		}
		f(stream[end+8+at:][:4])
	}
}

// sectionName returns the name of a section whose name ends at position end, if there is
// one.
func sectionName(stream []byte, end int) (string, bool) {
	const before = 6 // bytes before the name: kind, number and length of the name
	for n := len(virtioNet); n <= 255 && end-n-before >= 0; n++ {
		name := stream[end-n : end]
		if name[0] < ' ' || name[0] > '~' {
			if int(stream[end-n]) != n-1 {
				return "", false
			}
		}
		if int(stream[end-n-1]) == n && stream[end-n-before] == sectionFull {
			return string(name), true
		}
	}
	return "", false
}

// guestFeatures returns the position of the lower 32 guest feature bits in the state of a
// virtio-net-pci card (virtio_save in hw/virtio/virtio.c).
func guestFeatures(state []byte) (int, error) {
	for _, size := range []int{256, 4096} { // configuration space of PCI and PCI Express
		if at, ok := featuresBehind(state, size); ok {
			return at, nil
		}
	}
	return 0, fmt.Errorf("its format is unknown")
}

// featuresBehind looks for the features behind a PCI configuration space of size bytes.
// The format is:
//
//	version u32 LE, configuration space, interrupts 4 u32           pci_device_save
//	MSI-X table of 16 bytes an entry, a bit an entry, vector u16    msix_save, virtio_pci_save_config
//	status u8, isr u8, queue u16, features u32                      virtio_save
//	length of the card's configuration u32, configuration, number of queues u32, size of the first u32
func featuresBehind(state []byte, size int) (at int, ok bool) {
	if len(state) < 4+size+16 {
		return 0, false
	}
	space := state[4:][:size]
	if binary.LittleEndian.Uint16(space) != redHat {
		return 0, false
	}
	at = 4 + size + 16
	if n := msixEntries(space); n > 0 {
		at += 16*n + (n+7)/8 + 2
	}
	at += 4
	features := at
	word := func() uint32 {
		if at < 0 || at+4 > len(state) {
			at = len(state) + 1
			return 0
		}
		at += 4
		return binary.BigEndian.Uint32(state[at-4:])
	}
	word() // the features
	config := word()
	const most = 256 // maximum size of a card's configuration, bytes; QEMU's has 24 today
	if config < 6 || config > most {
		return 0, false
	}
	at += int(config)
	queues, first := word(), word()
	return features, queues >= 1 && queues <= 1024 && first <= 32768 && bits.OnesCount32(first) == 1
}

// msixEntries returns the number of entries in the device's MSI-X table, or 0 if it has
// none (PCI Local Bus Specification 3.0, 6.8.2).
func msixEntries(space []byte) int {
	at := int(space[capabilities])
	for range 48 { // the capabilities have 192 bytes, and each takes at least 4
		if at < 0x40 || at+4 > 256 {
			return 0
		}
		if space[at] == msix {
			return int(binary.LittleEndian.Uint16(space[at+2:])&0x7ff) + 1
		}
		at = int(space[at+1])
	}
	return 0
}
