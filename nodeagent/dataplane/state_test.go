package dataplane

import (
	"bytes"
	"encoding/binary"
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"reflect"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// fieldsOf returns a line for each value in a type, with its path and its kind.
func fieldsOf(path string, t reflect.Type) (lines string) {
	switch t.Kind() {
	case reflect.Struct:
		for f := range t.Fields() {
			lines += fieldsOf(path+"."+f.Name, f.Type)
		}
		return lines
	case reflect.Pointer:
		return fieldsOf(path, t.Elem())
	case reflect.Slice:
		return fieldsOf(path+"[]", t.Elem())
	case reflect.Array:
		return fieldsOf(fmt.Sprintf("%s[%d]", path, t.Len()), t.Elem())
	case reflect.Map:
		return fieldsOf(fmt.Sprintf("%s[%s]", path, t.Key().Kind()), t.Elem())
	default:
		return fmt.Sprintf("%s %s\n", path, t.Kind())
	}
}

// TestState_KeepsItsFields notices a renamed field, whose value a successor would silently lose.
func TestState_KeepsItsFields(t *testing.T) {
	const golden = "testdata/state.golden"
	got := fmt.Sprintf("version %d\n", stateVersion) + fieldsOf("", reflect.TypeFor[state]())
	if *update {
		must(t, os.WriteFile(golden, []byte(got), 0o644))
	}
	want, err := os.ReadFile(golden)
	must(t, err)
	if got != string(want) {
		t.Errorf("the state differs from %s: check whether stateVersion must change, then run go test -update", golden)
	}
}

func encodedState(t testing.TB) []byte {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "state"))
	must(t, err)
	defer f.Close()
	must(t, writeState(f, &state{Incarnation: "i", Guests: []guestState{{Guest: "g"}}}))
	b, err := os.ReadFile(f.Name())
	must(t, err)
	return b
}

func TestReadState_RefusesDamage(t *testing.T) {
	b := encodedState(t)
	_, err := readState(bytes.NewReader(b))
	must(t, err)
	for i := range b {
		changed := bytes.Clone(b)
		changed[i] ^= 1
		for what, damaged := range map[string][]byte{"changed": changed, "truncated": b[:i]} {
			if _, err := readState(bytes.NewReader(damaged)); err == nil {
				t.Errorf("a state that is %s at byte %d was accepted", what, i)
			}
		}
	}
}

// FuzzReadState gives any body a valid header. Reading it must not panic.
func FuzzReadState(f *testing.F) {
	valid := encodedState(f)
	f.Add(valid[stateHeader:])
	f.Fuzz(func(_ *testing.T, body []byte) {
		b := binary.LittleEndian.AppendUint32(bytes.Clone(valid[:12]), crc32.ChecksumIEEE(body))
		b = binary.LittleEndian.AppendUint64(b, uint64(len(body)))
		_, _ = readState(bytes.NewReader(append(b, body...)))
	})
}
