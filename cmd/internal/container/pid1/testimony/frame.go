package testimony

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"iter"
)

// On a console, a record is an application program command (ECMA-48, 8.3.2). Terminals and the patterns of campaigns
// skip these, so a record matches no pattern, and breaks no line of a program.
const opening, closing = "\x1b_fermata1 ", "\x1b\\"

// Frames returns a record as a console carries it. A second frame repeats its place, because the kernel may print in
// the middle of the first one's opening, and then nothing would show that a record is missing.
func Frames(at Place, r Record) []byte {
	content, _ := json.Marshal(r) // it has only strings
	place := fmt.Sprintf("%08x %d ", at.Boot, at.Index)
	return []byte(frame(place+base64.StdEncoding.EncodeToString(content)) + frame(place+"-"))
}

func frame(body string) string {
	return fmt.Sprintf("%s%s %08x%s", opening, body, crc32.ChecksumIEEE([]byte(body)), closing)
}

// Frame is what can be read of one.
type Frame struct {
	Place  *Place  // nil: not even that
	Record *Record // nil: it is damaged, or only repeats a place
}

// FramesIn returns the frames in the output of a console.
func FramesIn(console []byte) iter.Seq[Frame] {
	return func(yield func(Frame) bool) {
		for rest, found := console, true; found; {
			if _, rest, found = bytes.Cut(rest, []byte(opening)); found && !yield(readFrame(rest)) {
				return
			}
		}
	}
}

func readFrame(rest []byte) (f Frame) {
	inner, _, _ := bytes.Cut(rest, []byte{closing[0]})
	words := bytes.SplitN(inner, []byte(" "), 4)
	if len(words) < 3 {
		return f
	}
	var at Place
	place := string(bytes.Join(words[:2], []byte(" ")))
	_, err := fmt.Sscanf(place, "%x %d", &at.Boot, &at.Index)
	if err != nil || at.Index < 0 || place != fmt.Sprintf("%08x %d", at.Boot, at.Index) {
		return f
	}
	var r Record
	content, err := base64.StdEncoding.DecodeString(string(words[2]))
	intact := frame(place+" "+string(words[2])) == opening+string(inner)+closing
	if f.Place = &at; intact && err == nil && json.Unmarshal(content, &r) == nil {
		f.Record = &r
	}
	return f
}
