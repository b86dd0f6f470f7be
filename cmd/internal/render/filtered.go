package render

import (
	"io"

	"fermata/protocol/text"
)

// Filtered writes only what cannot command a terminal. It is for the output of guests.
type Filtered struct {
	To     io.Writer
	filter text.Filter
}

// Write implements io.Writer.
func (f *Filtered) Write(p []byte) (int, error) {
	_, err := f.To.Write(f.filter.Append(nil, p))
	return len(p), err
}
