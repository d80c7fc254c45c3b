// SPDX-License-Identifier: Apache-2.0
// A worker of the `keys` suite for a system library. It mirrors `../src/keys/replay.rs`, which has the protocol.
//
// Owns      the clock, and the validation of what is read.
// Holds     a wrong or missing value ends the process with an error.
// Never     chooses an operation.
#pragma once

#include <atomic>
#include <bit>
#include <chrono>
#include <cstdint>
#include <cstring>
#include <fstream>
#include <iostream>
#include <latch>
#include <memory>
#include <mutex>
#include <span>
#include <string>
#include <thread>
#include <vector>

using Bytes = std::string_view;
using Clock = std::chrono::steady_clock;

constexpr size_t THREADS_MAX = 16;
constexpr size_t ID_BYTES = 8;
constexpr size_t LENGTH_AT = 12;
constexpr size_t HEADER_BYTES = 16;

enum Operation : uint8_t { GET, SCAN, STAGE, INSERT, UPDATE, READ_MODIFY_WRITE };

struct Step {
    uint64_t id;
    uint32_t argument;
    Operation operation;
    bool is_timed;
};
static_assert(sizeof(Step) == 16 && std::endian::native == std::endian::little);

struct Key {
    uint64_t words[2];
    explicit Key(uint64_t id) : words{__builtin_bswap64(id), __builtin_bswap64(id * 0x9e3779b97f4a7c15)} {}
    Bytes bytes() const { return {reinterpret_cast<const char*>(words), sizeof words}; }
};

using Batch = std::vector<std::pair<Key, std::string>>;

inline void require(bool condition, Bytes message) {
    if (condition) return;
    std::cerr << "rivals: " << message << std::endl;
    std::_Exit(1);
}

inline size_t stated_length(Bytes value) {
    require(value.size() >= HEADER_BYTES, "a short value");
    uint32_t length;
    std::memcpy(&length, &value[LENGTH_AT], sizeof length);
    return length;
}

template <class T>
std::vector<T> read_file(const char* name) {
    std::ifstream file(name, std::ios::binary | std::ios::ate);
    require(file.good(), "cannot open an input file");
    std::vector<T> items(file.tellg() / sizeof(T));
    file.seekg(0).read(reinterpret_cast<char*>(items.data()), items.size() * sizeof(T));
    require(file.good(), "cannot read an input file");
    return items;
}

template <class Store>
class Worker {
public:
    int main(int argc, char** argv) {
        if (argc == 2 && Bytes(argv[1]) == "keys-settings") {
            std::cout << Store::settings() << std::endl;
            return 0;
        }
        require(argc == 3, "started by the comparison, with: keys-worker NAME");
        for (std::string request; std::cin >> request;) {
            if (request == "open") {
                size_t cache_bytes;
                bool is_large;
                std::cin >> stride >> cache_bytes >> is_large;
                bodies = read_file<char>("bodies");
                store = std::make_unique<Store>(argv[2], cache_bytes, is_large);
            } else if (request == "run") {
                size_t threads;
                std::cin >> threads >> limit_ms >> is_thorough;
                run(threads);
            } else if (request == "compact") {
                store->compact();
            } else {
                require(request == "close", "unexpected request");
                store.reset();
            }
            std::cout << "ok" << std::endl;
        }
        return 0;
    }

private:
    std::unique_ptr<Store> store;
    std::vector<char> bodies;
    size_t stride;
    int64_t limit_ms;
    bool is_thorough;
    std::atomic<bool> is_over;

    void run(size_t count) {
        require(count <= THREADS_MAX, "too many threads");
        const auto trace = read_file<Step>("trace");
        const size_t length = trace.size() / count;
        std::vector<std::vector<int64_t>> results(count);
        std::vector<std::thread> threads;
        std::latch ready(count);
        std::once_flag once;
        Clock::time_point begin;
        is_over = false;
        for (size_t thread = 0; thread < count; thread++) {
            threads.emplace_back([&, thread] {
                ready.arrive_and_wait();
                std::call_once(once, [&] { begin = Clock::now(); });
                results[thread] = run_thread(thread, {&trace[thread * length], length}, begin);
            });
        }
        for (auto& thread : threads) thread.join();
        for (const auto& numbers : results) {
            for (auto number : numbers) std::cout << number << ' ';
            std::cout << '\n';
        }
    }

    std::vector<int64_t> run_thread(size_t thread, std::span<const Step> steps, Clock::time_point begin) {
        using namespace std::chrono_literals;
        Batch batch;
        std::vector<int64_t> numbers;
        int64_t done = 0;
        int64_t rows = 0;
        for (const Step& step : steps) {
            const auto start = step.is_timed ? Clock::now() : begin;
            const Key key(step.id);
            if (step.operation == GET || step.operation == READ_MODIFY_WRITE) {
                store->get(thread, key.bytes(), [&](Bytes value) { validate(key.bytes(), value); });
            }
            if (step.operation == SCAN) rows += scan(thread, key.bytes(), step);
            if (step.operation >= STAGE) batch.emplace_back(key, value_of(key, step.argument));
            if (step.operation >= INSERT) {
                store->commit(batch);
                batch.clear();
            }
            done++;
            if (!step.is_timed) continue;
            const auto now = Clock::now();
            numbers.push_back((now - start) / 1ns);
            if (now - begin >= limit_ms * 1ms || is_over) break;
        }
        is_over = true;
        numbers.insert(numbers.begin(), {done, rows, (Clock::now() - begin) / 1ns});
        return numbers;
    }

    int64_t scan(size_t thread, Bytes from, const Step& step) {
        int64_t rows = 0;
        std::string previous;
        store->scan(thread, from, step.argument, [&](Bytes key, Bytes value) {
            validate(key, value);
            require(rows > 0 || step.id == 0 || key == from, "a scan begins with a wrong key");
            if (is_thorough) {
                require(previous < key, "a scan is out of order");
                previous = key;
            }
            rows++;
        });
        require(rows > 0, "a scan is empty");
        return rows;
    }

    std::string value_of(const Key& key, uint32_t number) const {
        std::string value(body(number));
        std::memcpy(&value[0], key.words, ID_BYTES);
        std::memcpy(&value[ID_BYTES], &number, sizeof number);
        return value;
    }

    void validate(Bytes key, Bytes value) const {
        require(value.size() == stated_length(value) && value.starts_with(key.substr(0, ID_BYTES)), "a wrong value");
        if (!is_thorough) return;
        uint32_t number;
        std::memcpy(&number, &value[ID_BYTES], sizeof number);
        require(value.ends_with(body(number).substr(LENGTH_AT)), "a wrong value");
    }

    Bytes body(uint32_t number) const {
        require(number * stride < bodies.size(), "a wrong body number");
        const Bytes padded(&bodies[number * stride], stride);
        return padded.substr(0, stated_length(padded));
    }
};
