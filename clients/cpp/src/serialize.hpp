// The writing (`put`) and reading (`get`) of the types of which generated structures consist.
#pragma once

#include "failures.hpp"
#include "structures.hpp"

namespace oms::wire {

/// A value that is encoded already.
struct Raw {
    const Blob& encoded;
};

inline void put(Writer& out, std::monostate /*value*/) { out.nil(); }
inline void put(Writer& out, bool value) { out.boolean(value); }
inline void put(Writer& out, std::int64_t value) { out.integer(value); }
inline void put(Writer& out, double value) { out.real(value); }
inline void put(Writer& out, const std::string& value) { out.text(value); }
inline void put(Writer& out, const Bytes& value) { out.binary(value); }
inline void put(Writer& out, const Blob& value) { out.shared(value); }
inline void put(Writer& out, Raw value) { value.encoded.bytes.empty() ? out.nil() : out.raw(value.encoded.bytes); }

/// A later server may return something where this one returns nothing.
inline void get(Reader& in, std::monostate& /*value*/) { in.skip(); }
inline void get(Reader& in, bool& value) { value = in.boolean(); }
inline void get(Reader& in, std::int64_t& value) { value = in.integer(); }
inline void get(Reader& in, double& value) { value = in.real(); }
inline void get(Reader& in, std::string& value) { value = in.text(); }
inline void get(Reader& in, Blob& value) { value = in.share(in.binary()); }
inline void get(Reader& in, Value& value) { value = in.value(); }
inline void get_raw(Reader& in, Blob& value) { value = in.share(in.skip()); }

template <class T>
void put(Writer& out, const std::optional<T>& value) {
    value ? put(out, *value) : out.nil();
}

template <class T>
void get(Reader& in, std::optional<T>& value) {
    if (in.nil()) return value.reset();
    get(in, value.emplace());
}

template <class... T>
void put(Writer& out, const std::variant<T...>& value) {
    std::visit([&out](const auto& held) { put(out, held); }, value);
}

template <class T>
void put(Writer& out, const std::vector<T>& values) {
    out.array(values.size());
    for (const T& value : values) put(out, value);
}

template <class T>
void get(Reader& in, std::vector<T>& values) {
    for (std::size_t count = in.array(); count > 0; --count) {
        in.charge(sizeof(T));
        get(in, values.emplace_back());
    }
}

template <class... T>
void put(Writer& out, const std::tuple<T...>& value) {
    out.array(sizeof...(T));
    std::apply([&out](const T&... members) { (put(out, members), ...); }, value);
}

template <class... T>
void get(Reader& in, std::tuple<T...>& value) {
    std::size_t count = in.array();
    if (count < sizeof...(T)) malformed("an array is too short");
    std::apply([&in](T&... members) { (get(in, members), ...); }, value);
    for (; count > sizeof...(T); --count) in.skip();
}

template <class T>
void put(Writer& out, const std::map<std::string, T, std::less<>>& entries) {
    out.map(entries.size());
    for (const auto& [name, value] : entries) {
        out.text(name);
        put(out, value);
    }
}

template <class T>
void get(Reader& in, std::map<std::string, T, std::less<>>& entries) {
    for (std::size_t count = in.map(); count > 0; --count) {
        in.charge(sizeof(std::pair<std::string, T>));
        get(in, entries[std::string(in.text())]);
    }
}

/// A walk over the fields of a structure that is an array.
class ArrayFields {
public:
    ArrayFields(Reader& in, std::size_t required) : count_(in.array()) {
        if (count_ < required) malformed("a field is missing");
    }
    bool next() noexcept { return begun_++ < count_; }
    [[nodiscard]] std::size_t place() const noexcept { return begun_ - 1; }

private:
    std::size_t count_, begun_ = 0;
};

/// A walk over the fields of a structure that is a map. An unknown name has the place after the last.
class MapFields {
public:
    /// `required` has a bit for each place.
    MapFields(Reader& in, std::span<const std::string_view> names, std::uint64_t required)
        : in_(in), names_(names), missing_(required), left_(in.map()) {}
    bool next() {
        if (left_ == 0) {
            if (missing_ != 0) malformed("a field is missing");
            return false;
        }
        --left_;
        const std::string_view name = in_.text();
        for (place_ = 0; place_ < names_.size() && names_[place_] != name;) ++place_;
        missing_ &= ~(std::uint64_t{1} << place_);
        return true;
    }
    [[nodiscard]] std::size_t place() const noexcept { return place_; }

private:
    Reader& in_;
    std::span<const std::string_view> names_;
    std::uint64_t missing_;
    std::size_t left_, place_ = 0;
};

/// The text under a name of the next map, which stays unread.
inline std::string_view tag_of(Reader in, std::string_view name) {
    for (std::size_t count = in.map(); count > 0; --count) {
        if (in.text() == name) return in.text();
        in.skip();
    }
    return {};
}

template <class T>
Bytes encoded(const T& value) {
    Writer out;
    put(out, value);
    return out.take();
}

[[noreturn]] inline void refuse_answer(const Malformed& error) {
    detail::fail(Code::server_error, std::string("the server sent a malformed frame: ") + error.what(),
                 "Check that the address is that of `oms serve`.");
}

template <class T>
T decode(const Blob& bytes) {
    try {
        Reader in(bytes);
        T value{};
        get(in, value);
        in.expect_end();
        return value;
    } catch (const Malformed& error) {
        refuse_answer(error);
    }
}

}  // namespace oms::wire
