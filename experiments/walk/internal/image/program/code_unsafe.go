package main

import (
	"encoding/binary"
	"unsafe"

	"golang.org/x/sys/unix"

	"fermata/experiments/walk/internal/image/content"
)

// code rewrites a function, and knows what it must return. A stale translation returns something else.
type code struct {
	*witness
	text  []byte
	call  func() uint32
	value uint32
}

func newCode(w *witness) (*code, error) {
	text, err := mapMemory(content.Page, unix.PROT_EXEC)
	if err != nil {
		return nil, err
	}
	// Go has no other way to call generated code. A func points to the address of its code, which here is never unmapped,
	// uses no stack, and returns its result in AX as Go's ABI does.
	entry := new(&text[0])
	c := &code{witness: w, text: text, call: *(*func() uint32)(unsafe.Pointer(&entry))}
	c.change()
	return c, nil
}

func (c *code) check() {
	if c.call() != c.value {
		c.wrong("code", 0)
	}
}

func (c *code) change() {
	c.value = uint32(c.draw())
	c.text[0], c.text[5] = 0xb8, 0xc3 // mov $value, %eax; ret
	binary.LittleEndian.PutUint32(c.text[1:], c.value)
	c.check()
}
