package vmm

// Span is a range of a guest's RAM that is contiguous for the guest, and in the process of its machine.
type Span struct {
	Guest uint64 // guest-physical address of the first byte
	Host  uint64 // its address in the process
	Bytes uint64
}
