// The snapshot that a commit without reads names. The server looks for earlier copies of the commit above it.

package flotilla

import (
	"strings"
	"sync"
	"time"
)

// This bounds the versions that the server has to search.
const recentAgeMax = 10 * time.Second

// A recentSnapshot is the newest "at" that was current when a server sent it.
type recentSnapshot struct {
	mutex   sync.Mutex
	at      string
	current time.Time
}

// observe notes an "at" that was current at that time or later. Responses may arrive in any order.
func (r *recentSnapshot) observe(at string, current time.Time) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if !isBefore(at, r.at) {
		r.at, r.current = at, current
	}
}

// get returns the empty text if no snapshot is recent enough.
func (r *recentSnapshot) get() string {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if time.Since(r.current) > recentAgeMax {
		return ""
	}
	return r.at
}

// isBefore compares two texts of the form TIMESTAMP@CLUSTER. Those of different clusters have no order.
func isBefore(at, other string) bool {
	_, cluster, _ := strings.Cut(at, "@")
	_, otherCluster, _ := strings.Cut(other, "@")
	return cluster == otherCluster && (len(at) < len(other) || len(at) == len(other) && at < other)
}
