package crashloop

import (
	"bytes"
	"encoding/json"
	"os"
	"slices"
)

const (
	// slotSize is the size in bytes of a slot of the journal. It fits Work with the longest tenant ID,
	// and divides the page size, so that a killed process leaves no partly written slot.
	slotSize = 512
	// memorySlot is the slot for entry.LowMemory. The later slots are for work.
	memorySlot = 0
)

// entry is the content of one slot of the journal. The journal is a file that lists the running work.
// It is never synced, because the page cache outlives the process, and rules cause no power failures.
type entry struct {
	Work      *Work `json:"work,omitempty"`
	LowMemory bool  `json:"low_memory,omitempty"`
}

func writeSlot(journal *os.File, slot int, e entry) error {
	var padded [slotSize]byte
	text := json.NewEncoder(bytes.NewBuffer(padded[:0]))
	text.SetEscapeHTML(false)
	if err := text.Encode(e); err != nil {
		return err
	}
	_, err := journal.WriteAt(padded[:], int64(slot)*slotSize)
	return err
}

// parseJournal returns the running work by tenant, and whether the process was low on memory.
func parseJournal(data []byte) (running map[string][]Work, lowMemory bool, _ error) {
	running = map[string][]Work{}
	for slot := range slices.Chunk(data, slotSize) {
		if slot[0] == 0 {
			continue // The slot was never written.
		}
		var e entry
		if err := json.Unmarshal(bytes.TrimRight(slot, "\x00"), &e); err != nil {
			return nil, false, err
		}
		lowMemory = lowMemory || e.LowMemory
		if e.Work != nil {
			running[e.Work.Tenant] = append(running[e.Work.Tenant], *e.Work)
		}
	}
	return running, lowMemory, nil
}
