cmake_minimum_required(VERSION 4.4)
project(OpenMessaging LANGUAGES CXX)

option(OPENMESSAGING_PROGRAMS "Build the examples and the conformance kit's adapter" OFF)
option(OPENMESSAGING_TESTS "Build the tests" OFF)
option(OPENMESSAGING_FUZZERS "Build the fuzzers, with Clang" OFF)

if(PROJECT_IS_TOP_LEVEL AND NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE Release CACHE STRING "The type of the build" FORCE)
endif()
set(CMAKE_CXX_EXTENSIONS OFF)
# There are no modules, and scanning for them would rule out the unity build.
set(CMAKE_CXX_SCAN_FOR_MODULES OFF)

include(GNUInstallDirs)
include(cmake/Dependencies.cmake)
openmessaging_find(asio asio.hpp "" libasio-dev)

file(GLOB sources CONFIGURE_DEPENDS src/*.cpp)
add_library(openmessaging ${sources})
add_library(OpenMessaging::client ALIAS openmessaging)
set_target_properties(openmessaging PROPERTIES EXPORT_NAME client POSITION_INDEPENDENT_CODE ON)
target_compile_features(openmessaging PUBLIC cxx_std_23)
# Without this, position-independent code is not inlined.
target_compile_options(openmessaging PRIVATE $<$<CXX_COMPILER_ID:GNU>:-fno-semantic-interposition>)
target_include_directories(openmessaging PUBLIC
  $<BUILD_INTERFACE:${PROJECT_SOURCE_DIR}/include> $<INSTALL_INTERFACE:${CMAKE_INSTALL_INCLUDEDIR}>)
target_link_libraries(openmessaging
  PUBLIC Threads::Threads
  PRIVATE OpenSSL::SSL OpenMessaging::zstd OpenMessaging::lz4 OpenMessaging::isal $<BUILD_INTERFACE:OpenMessaging::asio>)

set(package ${CMAKE_INSTALL_LIBDIR}/cmake/OpenMessaging)
install(TARGETS openmessaging EXPORT OpenMessagingTargets)
install(DIRECTORY include/ TYPE INCLUDE)
install(EXPORT OpenMessagingTargets NAMESPACE OpenMessaging:: DESTINATION ${package})
install(FILES cmake/OpenMessagingConfig.cmake cmake/Dependencies.cmake DESTINATION ${package})

if(OPENMESSAGING_PROGRAMS OR OPENMESSAGING_TESTS)
  openmessaging_find(json nlohmann/json.hpp "" nlohmann-json3-dev)

  add_library(document OBJECT adapter/document.cpp)
  target_link_libraries(document PUBLIC openmessaging OpenMessaging::json)
  file(GLOB sources CONFIGURE_DEPENDS adapter/*.cpp)
  list(FILTER sources EXCLUDE REGEX /document.cpp$)
  add_executable(adapter ${sources})
  # As one file, since the JSON library takes long to compile.
  set_target_properties(adapter PROPERTIES UNITY_BUILD ON UNITY_BUILD_BATCH_SIZE 0)
  target_link_libraries(adapter PRIVATE document)

  file(GLOB sources CONFIGURE_DEPENDS examples/*.cpp)
  foreach(source IN LISTS sources)
    cmake_path(GET source STEM name)
    string(REPLACE _ - name ${name})
    add_executable(${name} ${source})
    target_link_libraries(${name} PRIVATE openmessaging)
  endforeach()
endif()

if(OPENMESSAGING_TESTS)
  openmessaging_find(gtest gtest/gtest.h gtest libgtest-dev)
  openmessaging_find(gtest_main gtest/gtest.h gtest_main libgtest-dev)
  file(GLOB sources CONFIGURE_DEPENDS tests/*.cpp)
  add_executable(tests ${sources} fuzz/targets.cpp)
  target_include_directories(tests PRIVATE src)
  target_compile_definitions(tests PRIVATE
    OMS_VECTORS="${PROJECT_SOURCE_DIR}/../../spec/vectors" OMS_PROGRAMS="${PROJECT_BINARY_DIR}")
  target_link_libraries(tests PRIVATE document OpenMessaging::gtest_main OpenMessaging::gtest)
endif()

if(OPENMESSAGING_FUZZERS)
  foreach(name frame batch)
    add_executable(fuzz-${name} fuzz/main.cpp fuzz/targets.cpp)
    target_include_directories(fuzz-${name} PRIVATE src)
    target_compile_definitions(fuzz-${name} PRIVATE FUZZ_TARGET=${name})
    target_link_libraries(fuzz-${name} PRIVATE openmessaging -fsanitize=fuzzer)
  endforeach()
endif()
