# A project that uses the installed package.
cmake_minimum_required(VERSION 4.4)
project(first LANGUAGES CXX)
find_package(OpenMessaging REQUIRED)
add_executable(first ../../examples/first.cpp)
target_link_libraries(first PRIVATE OpenMessaging::client)
