// The load generator for etcd: runs the workloads of a plan with etcd's own client.
//
// It takes the plan of bench/peers/load.py and prints the same lines. The workloads are those of bench/harness/workload.py.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

type workload struct {
	Type  string
	Tasks int
	Size  int
	Keys  int
	Rate  int
	Fills bool
}

type plan struct {
	Addresses []string
	Workloads []workload
	Span      struct{ Warm, Seconds float64 }
	TLS       []string
}

type measure struct {
	Workload string  `json:"workload"`
	Commands int     `json:"commands"`
	Seconds  float64 `json:"seconds"`
	P50      float64 `json:"p50_ms"`
	P99      float64 `json:"p99_ms"`
	Worst    float64 `json:"worst_ms"`
	P999     float64 `json:"p999_ms"`
}

const (
	warming int32 = iota
	counting
	closed
)

const maxTxnOps = 128

func main() {
	log.SetFlags(0)
	var todo plan
	if err := json.Unmarshal([]byte(os.Args[1]), &todo); err != nil {
		log.Fatal(err)
	}
	// All callers share one client and its connection, to the leader: its answers need no forwarding.
	client, err := clientv3.New(clientv3.Config{Endpoints: todo.Addresses[:1], DialTimeout: 10 * time.Second, TLS: mutualTLS(todo.TLS)})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	for _, load := range todo.Workloads {
		line, err := json.Marshal(run(client, load, seconds(todo.Span.Warm), seconds(todo.Span.Seconds)))
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("measured %s\n", line)
	}
}

// mutualTLS loads the files of the authority, the certificate and the key. Without files it returns nil.
func mutualTLS(files []string) *tls.Config {
	if len(files) == 0 {
		return nil
	}
	authority, err := os.ReadFile(files[0])
	if err != nil {
		log.Fatal(err)
	}
	pair, err := tls.LoadX509KeyPair(files[1], files[2])
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}
}

// run puts one load on etcd and measures it. A failed call makes the figure void and ends the program.
func run(client *clientv3.Client, load workload, warm, counted time.Duration) measure {
	keys := make([]string, load.Keys)
	for number := range keys {
		keys[number] = fmt.Sprintf("bench/%06d", number)
	}
	value := make([]byte, load.Size)
	for at := range value {
		value[at] = byte(at % 128)
	}
	write := func(key string) {
		if _, err := client.Put(context.Background(), key, string(value)); err != nil {
			log.Fatalf("a write failed: %v", err)
		}
	}
	for first := 0; load.Fills && first < len(keys); first += maxTxnOps {
		var puts []clientv3.Op
		for at := first; at < first+maxTxnOps && at < len(keys); at++ {
			puts = append(puts, clientv3.OpPut(keys[at], string(value)))
		}
		if _, err := client.Txn(context.Background()).Then(puts...).Commit(); err != nil {
			log.Fatalf("filling the store failed: %v", err)
		}
	}
	call := write
	if load.Type == "readers" {
		for _, key := range keys {
			write(key)
		}
		call = func(key string) { // linearizable, which is the default
			if found, err := client.Get(context.Background(), key); err != nil || len(found.Kvs) != 1 {
				log.Fatalf("a read of %s failed: %v", key, err)
			}
		}
	}
	if load.Type == "transactions" {
		second := make(map[string]string, len(keys))
		for number, key := range keys {
			write(key)
			second[key] = keys[(number+len(keys)/2)%len(keys)]
		}
		call = func(key string) {
			exists := clientv3.Compare(clientv3.ModRevision(key), ">", 0)
			puts := []clientv3.Op{clientv3.OpPut(key, string(value)), clientv3.OpPut(second[key], string(value))}
			if result, err := client.Txn(context.Background()).If(exists).Then(puts...).Commit(); err != nil || !result.Succeeded {
				log.Fatalf("a transaction on %s failed: %v", key, err)
			}
		}
	}
	var state int32
	var turn int64 = -1
	latencies := make([][]float64, load.Tasks)
	var callers sync.WaitGroup
	for number := range latencies {
		callers.Add(1)
		go func(mine *[]float64) {
			defer callers.Done()
			for atomic.LoadInt32(&state) != closed {
				key := keys[atomic.AddInt64(&turn, 1)%int64(len(keys))]
				asked := time.Now()
				call(key)
				if atomic.LoadInt32(&state) == counting {
					*mine = append(*mine, time.Since(asked).Seconds()*1e3)
				}
			}
		}(&latencies[number])
	}
	var all []float64
	if load.Type == "rate" {
		var lock sync.Mutex
		callOnce := func(due time.Time) {
			defer callers.Done()
			call(keys[atomic.AddInt64(&turn, 1)%int64(len(keys))])
			if atomic.LoadInt32(&state) == counting {
				lock.Lock()
				all = append(all, time.Since(due).Seconds()*1e3)
				lock.Unlock()
			}
		}
		callers.Add(1)
		go func() {
			defer callers.Done()
			for due := time.Now(); atomic.LoadInt32(&state) != closed; time.Sleep(time.Millisecond) {
				for ; time.Since(due) >= 0; due = due.Add(time.Second / time.Duration(load.Rate)) {
					callers.Add(1)
					go callOnce(due)
				}
			}
		}()
	}
	time.Sleep(warm)
	fmt.Println("opened")
	opened := time.Now()
	atomic.StoreInt32(&state, counting)
	time.Sleep(counted)
	atomic.StoreInt32(&state, closed)
	took := time.Since(opened).Seconds()
	fmt.Println("closed")
	callers.Wait()
	for _, mine := range latencies {
		all = append(all, mine...)
	}
	if len(all) == 0 {
		log.Fatal("no call was answered in the counted time: ask for longer")
	}
	sort.Float64s(all)
	return measure{name(load), len(all), took, percentile(all, 500), percentile(all, 990), all[len(all)-1], percentile(all, 999)}
}

// percentile is the smallest value that so many of 1000 do not exceed (nearest rank).
func percentile(ordered []float64, permille int) float64 {
	return ordered[(len(ordered)*permille+999)/1000-1]
}

func name(load workload) string {
	switch {
	case load.Type == "rate":
		return fmt.Sprintf("%d a second", load.Rate)
	case load.Type == "readers" && load.Tasks == 1:
		return "sequential reads"
	case load.Tasks == 1:
		return "sequential"
	}
	return fmt.Sprintf("%d %s", load.Tasks, load.Type)
}

func seconds(number float64) time.Duration {
	return time.Duration(number * float64(time.Second))
}
