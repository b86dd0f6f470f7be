package guest

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"time"
)

// Stamp marks an instant in the life of a guest. One that has just booted has the stamp 0.
type Stamp uint32

// Work is a set of things that a guest is asked to do.
type Work uint32

// The kinds of work, as in src/guest.h. A container ignores the last three.
const (
	Scribble   Work = 1 << iota // change a random part of memory
	Check                       // read all memory and disks
	WriteDisks                  // keep changing the disks until the next stamp
	Crash                       // reset the machine after the answer
	PowerOff                    // power the machine off after the answer
	Deaf                        // take no frames until the next stamp
	Flood                       // send more frames, all of the largest size, until the next stamp
)

// Answer is what a guest says about itself.
type Answer struct {
	Stamp Stamp // that it had before the request
	Heard Stamp // that its neighbour had when it sent the latest frame
	// Gap holds Heard and Stamp as they were when the chain of frames last broke; zeros if it never has.
	Gap   [2]Stamp
	Wrong string // the first thing that was not as it must be: page, block, code, image and so on; empty: nothing
	Where uint32 // its number
	Line  string // as it was printed
}

// Request returns what to type at a guest's console. The answer is a line that begins with the ID.
func Request(id uint32, stamp Stamp, work Work) string {
	return fmt.Sprintf("\n%d %d %d %d.", id, stamp, work, id+uint32(stamp)+uint32(work))
}

// Ask sends a request to the socket of a guest's serial port. The stamp 0 leaves the guest's stamp as it is.
//
// On error: the guest may have got the request, or may still get it.
func Ask(ctx context.Context, socket string, stamp Stamp, work Work, patience time.Duration) (Answer, error) {
	conn, err := net.DialTimeout("unix", socket, patience)
	if err != nil {
		return Answer{}, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
		return Answer{}, err
	}
	id := rand.Uint32N(1e6) // a restored guest may still answer an old request
	if _, err := io.WriteString(conn, Request(id, stamp, work)); err != nil {
		return Answer{}, err
	}
	lines := bufio.NewScanner(conn)
	for lines.Scan() {
		if lines.Text() == "booted" {
			return Answer{}, errors.New("it has just booted, and may have missed the request")
		}
		a := Answer{Line: lines.Text()}
		var to uint32
		_, err := fmt.Sscanf(a.Line, "%d %d %d %d %d %d %s .",
			&to, &a.Stamp, &a.Heard, &a.Gap[0], &a.Gap[1], &a.Where, &a.Wrong)
		if err == nil && to == id {
			if a.Wrong == "-" {
				a.Wrong = ""
			}
			return a, nil
		}
	}
	return Answer{}, cmp.Or(lines.Err(), io.ErrUnexpectedEOF)
}
