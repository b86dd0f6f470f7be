package vmm

// Ending says how a guest has ended by itself.
type Ending uint8

// The endings.
const (
	Exited     Ending = iota // its process has ended for another reason, or for an unknown one
	PoweredOff               // it has shut down in good order
	Panicked                 // its kernel has reported a panic
	Hung                     // its watchdog device has fired
)
