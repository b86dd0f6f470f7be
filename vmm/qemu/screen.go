package qemu

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"image"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"fermata/vmm"
)

// maxScreenSide bounds the width and the height of a screen, in pixels.
const maxScreenSide = 4096

// Screen returns what the guest's display shows. The error wraps vmm.ErrUnsupported if we have launched the guest
// without one.
func (m *Machine) Screen(ctx context.Context) (image.Image, error) {
	if m.state.Foreign == nil && !m.state.Config.Display {
		return nil, fmt.Errorf("guest %s has no display: %w", m.Name(), vmm.ErrUnsupported)
	}
	picture, err := m.screen(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the screen of guest %s: %w", m.Name(), err)
	}
	return picture, nil
}

// screen has QEMU write to a file in memory, because a confined QEMU cannot open our paths.
func (m *Machine) screen(ctx context.Context) (_ image.Image, err error) {
	fd, err := unix.MemfdCreate("fermata-screen", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	dump := os.NewFile(uintptr(fd), "screen")
	defer func() { err = errors.Join(err, dump.Close()) }()
	lent, err := os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", fd), os.O_WRONLY, 0) // QEMU wants exactly this mode
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, lent.Close()) }()
	client, err := m.monitor.Client(ctx)
	if err != nil {
		return nil, err
	}
	set, err := client.AddFD(ctx, lent)
	if err != nil {
		return nil, m.monitor.Explain(ctx, err)
	}
	err = client.Execute(ctx, "screendump", map[string]string{"filename": fmt.Sprintf("/dev/fdset/%d", set.ID)}, nil)
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	if err := errors.Join(err, client.RemoveFD(closing, set)); err != nil {
		return nil, m.monitor.Explain(ctx, err)
	}
	return decodePPM(bufio.NewReader(dump))
}

// decodePPM reads what ppm_save in QEMU writes: three lines of text, and three bytes for each pixel.
func decodePPM(r *bufio.Reader) (image.Image, error) {
	var width, height int
	if _, err := fmt.Fscanf(r, "P6\n%d %d\n255\n", &width, &height); err != nil {
		return nil, fmt.Errorf("header of the picture: %w", err)
	}
	if min(width, height) < 1 || max(width, height) > maxScreenSide {
		return nil, fmt.Errorf("it has %d × %d pixels, want 1 to %d on each side", width, height, maxScreenSide)
	}
	picture := image.NewRGBA(image.Rect(0, 0, width, height))
	for pixel := picture.Pix; len(pixel) > 0; pixel = pixel[4:] {
		if _, err := io.ReadFull(r, pixel[:3]); err != nil {
			return nil, fmt.Errorf("pixels of the picture: %w", err)
		}
		pixel[3] = 0xff
	}
	return picture, nil
}
